//! Acknowledgements: on which disks a proposal must be before its caller gets `Ok`.
//!
//! A condition only refuses a proposal or delays its answer. Raft's commit rule never changes.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use crate::cluster::leadership::{Leadership, ReplicaSync, SyncState};
use crate::cluster::placement::NodeLabels;
use crate::error::ProposeError;
use crate::ids::{GroupId, NodeId};
use crate::mutation::Mutation;

/// The labels of a cluster's nodes.
pub type Topology = BTreeMap<NodeId, NodeLabels>;

/// Where a proposal is durable once its caller has `Ok`. Readers may see it earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Ack {
    /// On a majority of the voters.
    #[default]
    Quorum,
    /// Also on every voter that is in sync at that moment.
    AllInSync,
    /// Also in this many datacentres, on voters or learners. A node without the label `datacenter` is in none.
    Datacenters(u8),
}

/// What one proposal asks for. It travels with the proposal, so that leaders do not depend on the registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Condition {
    /// Its mode.
    pub ack: Ack,
    /// Voters that must have it; 0 for no minimum.
    pub min_in_sync: u8,
}

/// Whether a condition holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It does.
    Met,
    /// It may soon.
    Pending,
    /// The replicas that are in sync cannot meet it.
    Unmet,
}

fn is_expected(replica: &ReplicaSync) -> bool {
    matches!(replica.state, SyncState::InSync | SyncState::Joining)
}

impl Condition {
    /// Whether it asks for nothing beyond Raft's commit.
    pub fn is_none(self) -> bool {
        self == Self::default()
    }

    /// Whether a commit by a group of this many voters meets it.
    pub fn is_met_by_commit(self, voters: usize) -> bool {
        self.ack == Ack::Quorum && usize::from(self.min_in_sync) <= voters / 2 + 1
    }

    /// Whether a proposal may be appended.
    pub fn before_append(self, led: &Leadership, topology: &Topology) -> Verdict {
        let in_sync = led.replicas.iter().filter(|it| it.state == SyncState::InSync);
        if self.is_met_by(in_sync, topology) || Mutation::RefusedAfterAppend.is_on() {
            Verdict::Met
        } else if self.is_met_by(led.replicas.iter().filter(|it| is_expected(it)), topology) {
            Verdict::Pending
        } else {
            Verdict::Unmet
        }
    }

    /// Whether a committed entry may be acknowledged, given the members and whether each has it on disk.
    pub(crate) fn after_commit(
        self,
        members: &[(ReplicaSync, bool)],
        topology: &Topology,
    ) -> Verdict {
        let holders = members.iter().filter(|(_, has)| *has).map(|(it, _)| it);
        let awaited = members.iter().filter(|(it, has)| !has && is_expected(it)).map(|(it, _)| it);
        let waits_for_all = self.ack == Ack::AllInSync && awaited.clone().any(|it| it.is_voter);
        if !waits_for_all && self.is_met_by(holders.clone(), topology) {
            Verdict::Met
        } else if self.is_met_by(holders.chain(awaited), topology) {
            Verdict::Pending
        } else {
            Verdict::Unmet
        }
    }

    /// The error for a proposal that may not be appended.
    pub fn refusal(self, group: GroupId, led: &Leadership, topology: &Topology) -> ProposeError {
        let (voters, datacenters) =
            count(led.replicas.iter().filter(|it| is_expected(it)), topology);
        match self.ack {
            Ack::Datacenters(needed) if voters >= self.min_in_sync => {
                ProposeError::NotEnoughReplicas {
                    group,
                    what: DATACENTERS,
                    in_sync: datacenters,
                    needed,
                }
            }
            _ => ProposeError::NotEnoughReplicas {
                group,
                what: VOTERS,
                in_sync: voters,
                needed: self.min_in_sync,
            },
        }
    }

    fn is_met_by<'a>(
        self,
        replicas: impl Iterator<Item = &'a ReplicaSync>,
        topology: &Topology,
    ) -> bool {
        let (voters, datacenters) = count(replicas, topology);
        voters >= self.min_in_sync
            && !matches!(self.ack, Ack::Datacenters(needed) if datacenters.max(1) < needed)
    }
}

/// What [`ProposeError::NotEnoughReplicas`] counts.
pub(crate) const VOTERS: &str = "voters";
pub(crate) const DATACENTERS: &str = "datacenters";

/// The voters among `replicas`, and the datacentres of all.
fn count<'a>(replicas: impl Iterator<Item = &'a ReplicaSync>, topology: &Topology) -> (u8, u8) {
    let (mut voters, mut datacenters) = (0_u8, SmallVec::<[&str; 8]>::new());
    for replica in replicas {
        voters = voters
            .saturating_add((replica.is_voter || Mutation::LearnerCountsAsVoter.is_on()).into());
        let name = topology.get(&replica.node).map_or("", |labels| &labels.datacenter);
        if !name.is_empty()
            && (!datacenters.contains(&name) || Mutation::DatacenterCountedTwice.is_on())
        {
            datacenters.push(name);
        }
    }
    (voters, datacenters.len() as u8)
}

#[cfg(test)]
mod tests {
    use SyncState::*;
    use Verdict::*;

    use super::*;
    use crate::ids::Term;

    /// Voters 1 and 2 in datacentre a, voter 3 in none, and learner 4 in b.
    fn group(states: [SyncState; 4]) -> (Leadership, Topology) {
        let replica =
            |(node, state)| ReplicaSync { node: NodeId::new(node), is_voter: node < 4, state };
        let labels = |name: &str| NodeLabels { datacenter: name.into(), ..NodeLabels::default() };
        let replicas = (1..).zip(states).map(replica).collect();
        let led = Leadership { leader: NodeId::new(1), term: Term::new(1), replicas };
        (led, (1..).map(NodeId::new).zip(["a", "a", "", "b"].map(labels)).collect())
    }

    #[test]
    fn a_proposal_waits_for_joining_replicas_and_is_refused_without_them() {
        let three = Condition { ack: Ack::Quorum, min_in_sync: 3 };
        let remote = Condition { ack: Ack::Datacenters(2), min_in_sync: 2 };
        for (state, verdict) in [(InSync, Met), (Joining, Pending), (CatchingUp, Unmet)] {
            let (led, topology) = group([InSync, InSync, state, InSync]);
            assert_eq!(three.before_append(&led, &topology), verdict);
            let (led, topology) = group([InSync, InSync, InSync, state]);
            assert_eq!(remote.before_append(&led, &topology), verdict);
        }
        let (led, topology) = group([InSync, InSync, Unreachable, Unreachable]);
        let why =
            |condition: Condition| condition.refusal(GroupId::new(7), &led, &topology).to_string();
        assert_eq!(why(three), "group 7: voters in sync: 2, but 3 are needed");
        assert_eq!(why(remote), "group 7: datacenters in sync: 1, but 2 are needed");
    }

    #[test]
    fn an_answer_waits_only_for_replicas_that_are_in_sync() {
        let verdicts = |ack, min_in_sync| {
            [InSync, Unreachable].map(|state| {
                let (led, topology) = group([InSync, InSync, state, state]);
                let members: Vec<_> =
                    led.replicas.into_iter().zip([true, true, false, false]).collect();
                Condition { ack, min_in_sync }.after_commit(&members, &topology)
            })
        };
        assert_eq!(verdicts(Ack::Quorum, 2), [Met, Met]);
        assert_eq!(verdicts(Ack::AllInSync, 2), [Pending, Met]);
        assert_eq!(verdicts(Ack::AllInSync, 3), [Pending, Unmet]);
        assert_eq!(verdicts(Ack::Datacenters(2), 0), [Pending, Unmet]);
    }
}
