//! Processor time of the nodes' threads, and the rate at which the busiest one would fill a core.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use serde::Serialize;

/// The table leaves out threads with less of their node's time.
const SHOWN_SHARE_MIN: f64 = 0.01;

/// By the name of each thread of a node, such as `raft2-log`.
#[derive(Debug, Default)]
pub(super) struct ThreadTimes(BTreeMap<String, Duration>);

/// The processor time of one thread.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct ThreadCost {
    pub name: String,
    pub cpu_us_per_op: f64,
    /// Of the time of all threads of its node, from 0 to 1.
    pub share: f64,
}

impl ThreadTimes {
    /// So far. Empty where the system does not say.
    pub fn read() -> Self {
        let of_thread = |thread: fs::DirEntry| {
            let text = |file| fs::read_to_string(thread.path().join(file)).ok();
            let nanos = text("schedstat")?.split(' ').next()?.parse().ok()?;
            Some((text("comm")?.trim().to_owned(), Duration::from_nanos(nanos)))
        };
        let mut times = BTreeMap::<_, Duration>::new();
        let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
        for (name, time) in
            threads.filter_map(of_thread).filter(|(name, _)| name.starts_with("raft"))
        {
            *times.entry(name).or_default() += time;
        }
        Self(times)
    }

    /// Each thread's processor time since `before`.
    pub fn since(mut self, before: &Self) -> Self {
        for (name, time) in &mut self.0 {
            *time = time.saturating_sub(before.0.get(name).copied().unwrap_or_default());
        }
        self
    }

    /// The busiest first.
    pub fn costs(&self, ops: u64) -> Vec<ThreadCost> {
        let cost = |(name, time): (&String, &Duration)| {
            let of_node = self.0.iter().filter(|(other, _)| node_of(other) == node_of(name));
            let share = time.div_duration_f64(of_node.map(|(_, time)| time).sum());
            ThreadCost {
                name: name.clone(),
                cpu_us_per_op: time.as_secs_f64() * 1e6 / ops.max(1) as f64,
                share,
            }
        };
        let mut costs = Vec::from_iter(self.0.iter().filter(|(_, time)| !time.is_zero()).map(cost));
        costs.sort_by(|one, other| other.cpu_us_per_op.total_cmp(&one.cpu_us_per_op));
        costs
    }
}

fn node_of(thread: &str) -> &str {
    thread.split_once('-').map_or(thread, |(node, _)| node)
}

/// The threads of the node that has the busiest one, and the ceiling that this one sets.
pub(super) fn lines(costs: &[ThreadCost]) -> Vec<String> {
    let Some(busiest) = costs.first() else { return Vec::new() };
    let is_shown = |it: &&ThreadCost| {
        node_of(&it.name) == node_of(&busiest.name) && it.share >= SHOWN_SHARE_MIN
    };
    let line = |ThreadCost { name, cpu_us_per_op, share }: &ThreadCost| {
        format!("  {name:<15} {cpu_us_per_op:>8.2}µs/op {:>3.0} % of its node", share * 100.0)
    };
    let mut lines = Vec::from_iter(costs.iter().filter(is_shown).map(line));
    if let Some(first) = lines.first_mut() {
        *first += &format!(": it would fill a core at {:.0} ops/s", 1e6 / busiest.cpu_us_per_op);
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_of_a_node_and_the_busiest_thread_sets_the_ceiling() {
        let times = |all: &[(&str, u64)]| {
            ThreadTimes(
                all.iter().map(|(name, ms)| ((*name).into(), Duration::from_millis(*ms))).collect(),
            )
        };
        let after = times(&[
            ("raft1-log", 20),
            ("raft2-log", 40),
            ("raft2-shard-0", 10),
            ("raft2-tick", 5),
        ]);
        let costs = after.since(&times(&[("raft2-log", 10), ("raft2-tick", 5)])).costs(1_000);
        assert_eq!(
            lines(&costs),
            [
                "  raft2-log          30.00µs/op  75 % of its node: it would fill a core at 33333 ops/s",
                "  raft2-shard-0      10.00µs/op  25 % of its node",
            ]
        );
    }
}
