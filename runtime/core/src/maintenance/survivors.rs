//! Survivors: whether the replicas that are left of a group make a quorum, and which of them has most.

use std::collections::BTreeMap;

use super::proto::{Member, Position};
use crate::ids::NodeId;
use crate::mutation::Mutation;

/// The replicas of one group that their nodes have reported.
#[derive(Debug, Clone, Default)]
pub struct Survivors(pub BTreeMap<NodeId, Position>);

impl Survivors {
    /// Those that are in service.
    pub fn serving(&self) -> impl Iterator<Item = (NodeId, &Position)> {
        self.0.iter().filter(|(_, it)| it.fault.is_none()).map(|(node, it)| (*node, it))
    }

    /// Each set of voters of which a majority is needed, by the newest configuration that any replica has.
    pub fn voter_sets(&self) -> impl Iterator<Item = &[Member]> {
        let known = self.0.values().filter(|it| !it.voters.is_empty());
        let newest = known.max_by_key(|it| it.configuration);
        let sets = newest.into_iter().flat_map(|it| [&it.voters[..], &it.voters_outgoing[..]]);
        sets.filter(|set| !set.is_empty())
    }

    /// Whether the replicas in service on the nodes that `count` are a majority.
    pub fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let serves = |member: &&Member| {
            let node = NodeId::new(member.node);
            let here = self.0.get(&node).filter(|_| counts(node));
            here.is_some_and(|it| it.replica == member.replica && it.fault.is_none())
        };
        let is_most = |set: &[Member]| 2 * set.iter().filter(serves).count() > set.len();
        self.voter_sets().next().is_some() && self.voter_sets().all(is_most)
    }

    /// Whether the log on `node` is sure to have every committed entry: none is ahead of it, and those of a majority are known.
    /// Faulted replicas count too. No log may grow meanwhile.
    pub fn has_all_committed(&self, node: NodeId) -> bool {
        let Some(own) = self.0.get(&node) else { return false };
        let is_ahead = |it: &Position| (it.last_term, it.last) > (own.last_term, own.last);
        let is_known = |member: &&Member| {
            let here = self.0.get(&NodeId::new(member.node));
            here.is_some_and(|it| it.replica == member.replica && it.last > 0)
        };
        let is_most = |set: &[Member]| 2 * set.iter().filter(is_known).count() > set.len();
        !self.0.values().any(is_ahead)
            && self.voter_sets().next().is_some()
            && self.voter_sets().all(is_most)
    }

    /// The replica that [reaches](Position::reach) furthest. Of equal ones, one in service, and then that on the lowest node.
    pub fn most_advanced(&self) -> Option<(NodeId, &Position)> {
        let able = self.0.iter().filter(|(_, it)| it.reach().is_some());
        able.map(|(node, it)| (*node, it)).max_by_key(|(node, it)| {
            let reach = it.reach().filter(|_| !Mutation::FirstSurvivorChosen.is_on());
            (reach, it.fault.is_none(), u64::MAX - node.get())
        })
    }
}

impl Position {
    /// The term and index of the last entry that a recovery from this replica keeps; `None` if it cannot go on from it.
    pub fn reach(&self) -> Option<(u64, u64)> {
        match self.fault {
            None => Some((self.last_term, self.last)),
            Some(_) => self.version.as_ref().map(|it| (it.term, it.index)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(nodes: &[u64]) -> Vec<Member> {
        nodes.iter().map(|node| Member { replica: 100 + node, node: *node }).collect()
    }

    fn on(node: u64, (last_term, last): (u64, u64)) -> (NodeId, Position) {
        let (replica, voters) = (100 + node, voters(&[1, 2, 3]));
        (NodeId::new(node), Position { replica, last_term, last, voters, ..Position::default() })
    }

    #[test]
    fn a_later_term_counts_more_than_a_longer_log() {
        let survivors = Survivors([on(1, (2, 90)), on(2, (3, 50)), on(3, (3, 50))].into());
        assert_eq!(survivors.most_advanced().map(|(node, _)| node.get()), Some(2));
    }

    #[test]
    fn a_log_has_all_that_is_committed_only_if_a_majority_shows_it() {
        let has_all = |second, third| {
            let survivors = Survivors([on(1, (2, 50)), on(2, second), on(3, third)].into());
            survivors.has_all_committed(NodeId::new(1))
        };
        assert!(has_all((2, 50), (1, 90)));
        assert!(has_all((2, 40), (0, 0)));
        assert!(!has_all((2, 50), (2, 51)));
        assert!(!has_all((0, 0), (0, 0)));
    }

    #[test]
    fn only_voters_in_service_make_a_quorum_of_the_newest_configuration() {
        let two = Survivors([on(1, (1, 1)), on(2, (1, 1))].into());
        assert!(two.is_quorum(|_| true));
        assert!(!two.is_quorum(|node| node.get() == 1));
        let changes: [fn(&mut Position); 3] = [
            |it| it.fault = Some("damaged".into()),
            |it| it.replica = 1_007,
            |it| (it.configuration, it.voters_outgoing) = (9, voters(&[2, 4, 5])),
        ];
        for change in changes {
            let mut survivors = two.clone();
            survivors.0.entry(NodeId::new(2)).and_modify(change);
            assert!(!survivors.is_quorum(|_| true), "{survivors:?}");
        }
        assert!(!Survivors::default().is_quorum(|_| true));
    }
}
