//! Rule: a [`Spread`] with numbered datacentres, and what it allows.

use super::layout::{Members, Node};
use crate::cluster::placement::Spread;

pub struct Rule {
    pub voters: usize,
    /// Datacentre and count.
    pub voters_in: Vec<(usize, usize)>,
    pub learners_in: Vec<(usize, usize)>,
    /// An index into [`Node::domains`].
    pub distinct: Option<usize>,
    pub leader_in: Option<usize>,
}

impl Rule {
    pub fn new<'a>(spread: &'a Spread, mut number: impl FnMut(&'a str) -> usize) -> Self {
        let [voters_in, learners_in] = [&spread.voters_in, &spread.learners_in].map(|counts| {
            counts.iter().map(|(name, count)| (number(name), usize::from(*count))).collect()
        });
        let distinct = spread.distinct.map(|domain| domain as usize);
        let leader_in = spread.leader_in.as_deref().map(number);
        Self { voters: spread.voters.into(), voters_in, learners_in, distinct, leader_in }
    }

    pub fn learners(&self) -> usize {
        self.learners_in.iter().map(|(_, count)| count).sum()
    }

    /// How many voters `voters_in` leaves over.
    pub fn voters_elsewhere(&self) -> usize {
        self.voters - self.voters_in.iter().map(|(_, count)| count).sum::<usize>()
    }

    pub fn fixes_voters_in(&self, datacenter: usize) -> bool {
        self.voters_in.iter().any(|&(named, _)| named == datacenter)
    }

    /// Whether `distinct` forbids voters on both nodes.
    pub fn separates(&self, one: &Node, other: &Node) -> bool {
        self.distinct.is_some_and(|level| one.domains[level] == other.domains[level])
    }

    /// How many pairs of voters break `distinct`.
    pub fn conflicts(&self, nodes: &[Node], voters: &[usize]) -> usize {
        pairs(voters).filter(|&(one, other)| self.separates(&nodes[one], &nodes[other])).count()
    }

    /// Whether `members` are as required, and none is dead.
    pub fn is_met(&self, nodes: &[Node], members: &Members) -> bool {
        let Members { voters, learners } = members;
        let has = |set, &(datacenter, count): &_| count_in(nodes, set, datacenter) == count;
        (voters.len(), learners.len()) == (self.voters, self.learners())
            && !members.has_dead(nodes)
            && self.voters_in.iter().all(|quota| has(voters, quota))
            && self.learners_in.iter().all(|quota| has(learners, quota))
            && self.leader_in.is_none_or(|datacenter| count_in(nodes, voters, datacenter) > 0)
            && self.conflicts(nodes, voters) == 0
    }

    /// Whether a voter may go from one datacentre to another.
    pub fn lets_cross(&self, nodes: &[Node], voters: &[usize], [from, to]: [usize; 2]) -> bool {
        !self.fixes_voters_in(from)
            && !self.fixes_voters_in(to)
            && (self.leader_in != Some(from) || count_in(nodes, voters, from) > 1)
    }
}

/// The sum of [`Node::overlap`] over all pairs of voters. Less is better.
pub fn overlap(nodes: &[Node], voters: &[usize]) -> u64 {
    pairs(voters).map(|(one, other)| nodes[one].overlap(&nodes[other])).sum()
}

pub fn count_in(nodes: &[Node], set: &[usize], datacenter: usize) -> usize {
    set.iter().filter(|&&node| nodes[node].datacenter == datacenter).count()
}

fn pairs(set: &[usize]) -> impl Iterator<Item = (usize, usize)> {
    (0..set.len()).flat_map(move |end| set[..end].iter().map(move |&one| (one, set[end])))
}
