//! Moment: the entries at which many groups have stood at the same time.
//!
//! ```text
//! ask all replicas ─ the moment ─ ask all again: the same leader with the same last entry, and a majority in no later term
//! ```
//!
//! Such an entry was proposed before the moment, and nothing behind it was committed then. So a crash of all nodes could have left
//! exactly these logs. Holding proposals only helps two rounds to agree: a hold that lapses makes no result wrong.
//! Source: the double collect of Afek et al., "Atomic snapshots of shared memory" (1993).

use super::survivors::Survivors;
use crate::mutation::Mutation;

/// The index and the term of the leader's last entry, if a majority knows of no later term. The answers are those to a hold.
pub fn last_entry(replicas: &Survivors) -> Option<(u64, u64)> {
    let leaders = replicas.serving().map(|(_, it)| it).filter(|it| it.leads);
    let leader = leaders.max_by_key(|it| it.term)?;
    let follows = |node| replicas.0.get(&node).is_some_and(|it| it.term <= leader.term);
    // A leader's log ends with an entry of its own term.
    replicas.is_quorum(follows).then_some((leader.last, leader.term))
}

/// The entry at which a group stood between two rounds, of which the `later` one began after the `earlier` one had ended.
pub fn entry_between(earlier: &Survivors, later: &Survivors) -> Option<(u64, u64)> {
    let entry = last_entry(later)?;
    (last_entry(earlier) == Some(entry) || Mutation::MomentUnchecked.is_on()).then_some(entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::maintenance::proto::{Member, Position};

    /// The first nodes of three voters answer with these terms. Node 1 says that it leads.
    fn round(last: u64, terms: &[u64]) -> Survivors {
        let position = |(node, term): (u64, &u64)| {
            let voters = Vec::from([1, 2, 3].map(|node| Member { replica: node, node }));
            let own = Position { replica: node, last, term: *term, voters, ..Position::default() };
            (NodeId::new(node), Position { leads: node == 1, ..own })
        };
        Survivors((1..).zip(terms).map(position).collect())
    }

    #[test]
    fn an_entry_counts_only_if_nobody_can_have_committed_a_later_one() {
        let entry = |last, terms: &[u64]| entry_between(&round(7, &[2, 2, 2]), &round(last, terms));
        assert_eq!(entry(7, &[2, 2]), Some((7, 2)), "one node is down");
        assert_eq!(entry(7, &[2, 1, 3]), Some((7, 2)), "one campaigns");
        assert_eq!(entry(8, &[2, 2, 2]), None, "the hold has lapsed");
        assert_eq!(entry(7, &[2, 3]), None, "the silent node may lead");
        assert_eq!(entry(7, &[2]), None);
    }
}
