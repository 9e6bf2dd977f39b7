//! Tally: how much each node has, relative to its weight.
//!
//! "Deviation" is Σ amount² / weight, which differs from the weighted squared deviation from the shares by a constant.

/// An amount per node. Sums of `u64` sizes times weights fit into 128 bits.
#[derive(Clone)]
pub struct Tally {
    pub amounts: Vec<i128>,
    weights: Vec<u32>,
    inverse_weights: Vec<u32>,
}

impl Tally {
    pub fn new(weights: Vec<u32>) -> Self {
        let inverse_weights = weights.iter().map(|weight| (1 << 28) / weight).collect();
        Self { amounts: vec![0; weights.len()], weights, inverse_weights }
    }

    /// Orders nodes by what one more unit adds to the deviation.
    pub fn level(&self, node: usize) -> i128 {
        self.level_at(node, self.amounts[node])
    }

    pub fn level_at(&self, node: usize, amount: i128) -> i128 {
        (2 * amount + 1) * i128::from(self.inverse_weights[node])
    }

    /// Positive if moving `size` between two nodes with these amounts reduces the deviation; 0 if that stays.
    pub fn gain_at(&self, [from, to]: [usize; 2], amounts: [i128; 2], size: i128) -> i128 {
        let freed = (2 * amounts[0] - size) * i128::from(self.weights[to]);
        let added = (2 * amounts[1] + size) * i128::from(self.weights[from]);
        (freed - added) * size.signum()
    }

    pub fn gain(&self, pair: [usize; 2], size: i128) -> i128 {
        self.gain_at(pair, [self.amounts[pair[0]], self.amounts[pair[1]]], size)
    }

    /// The largest size that still gains if it is off by a quarter, and the source's amount by 2 %.
    pub fn size_max(&self, [from, to]: [usize; 2]) -> i128 {
        let gap = self.gain([from, to], 1) / i128::from(self.weights[from] + self.weights[to]);
        (gap - self.amounts[from] / 50) * 4 / 5
    }

    /// Whether one of `nodes` is over 10 % and at least two units from its share.
    pub fn is_uneven(&self, nodes: &[usize], unit: i128) -> bool {
        let total: i128 = nodes.iter().map(|&node| self.amounts[node]).sum();
        let weight: i128 = nodes.iter().map(|&node| i128::from(self.weights[node])).sum();
        nodes.iter().any(|&node| {
            let share = total * i128::from(self.weights[node]);
            let distance = (self.amounts[node] * weight - share).abs();
            distance * 10 > share && distance >= 2 * unit * weight
        })
    }

    /// The same threshold with the amounts of `even` as shares. Those are rounded, by up to a unit.
    pub fn is_far_from(&self, even: &Self, unit: i128) -> bool {
        self.amounts.iter().zip(&even.amounts).any(|(amount, &share)| {
            let distance = (amount - share).abs();
            (distance + unit) * 10 > share && distance >= 2 * unit
        })
    }
}
