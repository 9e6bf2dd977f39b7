//! Verdicts: has each replica that a recovery would go on from read all of its data first.
//!
//! ```text
//! facts → the best survivors read themselves → new facts → in place of a damaged one, the next best …
//! ```
//!
//! Promise: a replica is passed over only if its own node reports damage. A failed call fails the plan,
//! unless the node's release lacks the call: a quorum may be lost during an upgrade.
//! A replica that reaches no majority stays in service with the damage that is found here. It is the last resort.

use std::collections::BTreeMap;
use std::time::Duration;

use polyraft_actors::control::maintenance::{
    Outcome, Refused, Unavailable, lacks_version, retried, verify_state,
};
use polyraft_actors::control::scrub::verify_replica;
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::maintenance::proto::Position;
use polyraft_core::maintenance::survivors::Survivors;

use super::facts::{Candidate, Facts};
use super::{Fate, RecoveryPlan, Survivor};
use crate::backup::transfer::each;
use crate::node::Node;

/// How long the facts are asked for while a node is busy.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Replicas that are read at once.
const AT_ONCE: usize = 8;
/// Each round rules out one replica of a group, or more.
const ROUNDS_MAX: usize = 16;

/// The replicas that were asked to read themselves.
#[derive(Default)]
pub(super) struct Verdicts(BTreeMap<Candidate, Verdict>);

enum Verdict {
    Sound,
    Damaged(String),
    /// Its log is damaged, and its machine cannot open its state.
    Unusable(String),
    /// Its node's release has no scrub. It is ranked like a sound one.
    Unverified,
}

impl Verdicts {
    /// Those that `plan` has. A survivor is read again if other replicas are deleted for it: the plan may be old.
    /// An unverified one is asked again too: its node may be upgraded by now.
    pub fn of(plan: &RecoveryPlan) -> Self {
        let kept = plan.groups.iter().filter_map(|it| match &it.fate {
            Fate::Recovered(survivor)
                if survivor.deleted_on.is_empty() && !survivor.is_unverified =>
            {
                let verdict = survivor.damage.clone().map_or(Verdict::Sound, Verdict::Damaged);
                Some((candidate(it.group, survivor), verdict))
            }
            _ => None,
        });
        Self(kept.collect())
    }

    /// Verifies survivors until the plan needs no other one. Returns the facts by then, and their plan.
    pub async fn plan(
        &mut self,
        node: &Node,
        mut facts: Facts,
        only: &[String],
    ) -> Outcome<(Facts, RecoveryPlan)> {
        for _ in 0..ROUNDS_MAX {
            for (group, replicas) in &mut facts.groups {
                self.pass_over(*group, replicas);
            }
            let mut due = facts.candidates(only)?;
            due.retain(|it| !self.0.contains_key(it));
            if due.is_empty() {
                let mut plan = facts.plan(node, only).await?;
                self.note_in(&mut plan);
                return Ok((facts, plan));
            }
            tracing::info!(replicas = due.len(), "verifying the survivors of a recovery");
            let step = |it: Candidate| verify(node.clone(), it, facts.title(it.group));
            let verdicts = each(due, AT_ONCE, step).await?;
            self.0.extend(verdicts);
            let (dead, is_planned) = (facts.dead, facts.is_planned);
            facts = retried(RETRY_MAX, || Facts::gather(node, dead.clone(), is_planned)).await?;
        }
        Err(Unavailable("the replicas keep changing while they are verified".into()))
    }

    /// In a group without a quorum, counts damaged replicas as faulted, unless that would leave none.
    fn pass_over(&self, group: GroupId, replicas: &mut Survivors) {
        let verdict = |node, it: &Position| self.0.get(&Candidate::new(group, (node, it)));
        let is_sound = |(node, it): (&NodeId, &Position)| {
            let is_flawed =
                matches!(verdict(*node, it), Some(Verdict::Damaged(_) | Verdict::Unusable(_)));
            it.reach().is_some() && !is_flawed
        };
        let has_other = replicas.0.iter().any(is_sound) && !replicas.is_quorum(|_| true);
        for (node, position) in &mut replicas.0 {
            let why = match verdict(*node, position) {
                Some(Verdict::Damaged(why)) if has_other => why,
                Some(Verdict::Unusable(why)) => why,
                _ => continue,
            };
            let faults = Vec::from_iter(position.fault.iter().chain([why]).map(String::as_str));
            (position.fault, position.version) = (Some(faults.join("; ")), None);
        }
    }

    fn note_in(&self, plan: &mut RecoveryPlan) {
        for group in &mut plan.groups {
            if let Fate::Recovered(survivor) = &mut group.fate {
                match self.0.get(&candidate(group.group, survivor)) {
                    Some(Verdict::Damaged(why)) => survivor.damage = Some(why.clone()),
                    Some(Verdict::Unverified) => survivor.is_unverified = true,
                    Some(Verdict::Sound | Verdict::Unusable(_)) | None => {}
                }
            }
        }
    }
}

fn candidate(group: u64, survivor: &Survivor) -> Candidate {
    let (group, node) = (GroupId::new(group), NodeId::new(survivor.node));
    Candidate {
        group,
        node,
        replica: survivor.replica,
        has_damaged_log: survivor.log_damage.is_some(),
    }
}

async fn verify(node: Node, candidate: Candidate, title: String) -> Outcome<(Candidate, Verdict)> {
    let Candidate { group, node: id, has_damaged_log, .. } = candidate;
    let verified = match has_damaged_log {
        true => verify_state(node.parts(), id, group).await,
        false => verify_replica(node.parts(), id, group).await.map(|()| None),
    };
    match verified {
        Ok(damage) => Ok((candidate, damage.map_or(Verdict::Sound, Verdict::Damaged))),
        Err(Refused(why)) => {
            // The plan names the node itself.
            let why = why.trim_start_matches(&format!("node {id}: ")).to_owned();
            let verdict = if has_damaged_log { Verdict::Unusable } else { Verdict::Damaged };
            Ok((candidate, verdict(why)))
        }
        Err(_) if lacks_version(node.parts(), candidate.node, WITH_DIGESTS) => {
            tracing::warn!(
                group = %title,
                node = %candidate.node,
                "a survivor is NOT VERIFIED: its node runs an earlier release"
            );
            Ok((candidate, Verdict::Unverified))
        }
        Err(error) => Err(error.about(format_args!("{title:?} cannot be verified"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_with_a_bad_block_is_the_last_resort() {
        let group = GroupId::new(1);
        let chosen = |damaged: &[u64]| {
            let on = |node: u64| Candidate::new(group, (NodeId::new(node), &Position::default()));
            let verdicts =
                damaged.iter().map(|node| (on(*node), Verdict::Damaged("bad block".to_owned())));
            let position = |last| (NodeId::new(last), Position { last, ..Position::default() });
            let mut replicas = Survivors([1, 2].map(position).into());
            Verdicts(verdicts.collect()).pass_over(group, &mut replicas);
            replicas.most_advanced().unwrap().0.get()
        };
        assert_eq!([chosen(&[]), chosen(&[2]), chosen(&[1, 2])], [2, 1, 2]);
    }
}
