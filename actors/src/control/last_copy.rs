//! Last copy: a group shrinks to one or two replicas only after its leader has read all of its data, and the other one has answered a query.
//!
//! ```text
//! reconciler ─holds the change back→ this replica is verified, and its blocks repaired → a later pass makes the change
//! ```
//!
//! A leader never removes itself, so that copy is on this node. The read may take hours: no pass and no call waits for it.
//! An operator's `accept-damage` lets the change go on without it.

use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::cluster::conf_change::ConfChangeKind;
use polyraft_core::cluster::reconciler::{LocalNode, LocalReplica, Step};
use polyraft_core::cluster::registry::Registry;
use polyraft_core::ids::{GroupId, LogIndex, ReplicaId};
use polyraft_core::mutation::Mutation;
use polyraft_core::wire::message::Freshness;
use tokio::time::Instant;

use crate::cluster::handle::{Shrink, Shrinks};
use crate::control::maintenance::{Outcome, Refused};
use crate::control::registry_client::ANSWER_MAX;
use crate::control::scrub;
use crate::directory::fitness::voter_nodes;
use crate::directory::router::GroupRouter;
use crate::node::node_parts::NodeParts;

/// How long a replica counts as verified.
const VERIFIED_FOR: Duration = Duration::from_secs(60);
/// After a read that has failed.
const PAUSE: Duration = Duration::from_secs(5);
/// The least ratio of that pause to the duration of the failed read.
const PAUSE_PER_READ: u32 = 4;
/// Queries to other voters at once.
const QUERIES_MAX: usize = 1_024;

/// Takes out the steps that would leave too few replicas without a verified one, and has those replicas verified.
pub(super) fn hold_back(
    parts: &NodeParts,
    registry: &Registry,
    local: &LocalNode,
    steps: &mut Vec<Step>,
) {
    if registry.version() < WITH_DIGESTS || parts.store_damage().is_accepted() {
        return;
    }
    let mut shrinks = lock(parts);
    shrinks.waiting.clear();
    shrinks.verdicts.retain(|_, (_, until)| Instant::now() < *until);
    while let Some(Ok((shrink, has_answered))) = shrinks.queries.try_join_next() {
        let lasts = if has_answered { VERIFIED_FOR } else { PAUSE };
        shrinks.answers.insert(shrink, (has_answered, Instant::now() + lasts));
    }
    shrinks.answers.retain(|_, (_, until)| Instant::now() < *until);
    steps.retain(|step| {
        let Some(shrink) = shrink_of(registry, local, step) else { return true };
        let has_answered = has_other_answered(parts, registry, &mut shrinks, shrink);
        if let Some(&(is_sound, _)) = shrinks.verdicts.get(&shrink) {
            return is_sound && has_answered && scrub::damage(parts, shrink.group).is_none();
        }
        shrinks.waiting.push(shrink);
        parts.slots.cluster.shrink_waits.notify_one();
        false
    });
}

/// Whether the other voter that is to stay has answered a query, which this may begin. In an idle group nothing else shows
/// a machine that hangs. A refusal is an answer too: its cause is known elsewhere.
fn has_other_answered(
    parts: &NodeParts,
    registry: &Registry,
    shrinks: &mut Shrinks,
    shrink: Shrink,
) -> bool {
    let group = shrink.group;
    let (Some(desired), Some(cell)) = (registry.assignment(group), parts.directory.group(group))
    else {
        return true;
    };
    let mut voters = voter_nodes(&cell.status().configuration).into_iter();
    let other = voters.find(|node| *node != parts.node && desired.voters.contains(node));
    let is_checked = !registry.is_forced(group) && !Mutation::HalfWorkingMembersCounted.is_on();
    let Some(node) = other.filter(|_| is_checked) else { return true };
    if let Some(&(has_answered, _)) = shrinks.answers.get(&shrink) {
        return has_answered;
    }
    if shrinks.queries.len() < QUERIES_MAX {
        shrinks.answers.insert(shrink, (false, Instant::now() + ANSWER_MAX + PAUSE));
        let router = GroupRouter::here(group, cell, parts.directory.clone(), parts.clock.clone());
        shrinks.queries.spawn(async move {
            let answer = router.read_on(node, Bytes::new(), Freshness::Feed(LogIndex::ZERO), ANSWER_MAX).await;
            if answer.is_none() {
                tracing::warn!(%group, %node, "a group does not shrink onto a replica that answers no query");
            }
            (shrink, answer.is_some())
        });
    }
    false
}

/// `None` unless the step removes a copy, and leaves a single member, or two of a group with more voters.
fn shrink_of(registry: &Registry, local: &LocalNode, step: &Step) -> Option<Shrink> {
    let Step::Change { group, seen, change } = step else { return None };
    let LocalReplica { configuration, led, .. } = local.replicas.get(group)?;
    let removals = change.steps.iter().filter(|it| it.kind == ConfChangeKind::Remove);
    let removed: Vec<ReplicaId> = removals.map(|it| it.replica).collect();
    let left = configuration.members.iter().filter(|it| !removed.contains(&it.replica)).count();
    let generation = registry.groups().get(group)?.generation;
    let shrink = Shrink { group: *group, seen: *seen, generation };
    // The learner of a cancelled move may never have had a copy.
    let has_copy = |replica: &ReplicaId| {
        configuration.is_voter(*replica)
            || registry.has_settled_learner(*group, *replica)
            || led.as_ref().and_then(|it| it.get(replica)).is_some_and(|it| it.has_caught_up())
    };
    let are_few = left == 1 || left == 2 && configuration.voters.len() > 2;
    (are_few && removed.iter().any(has_copy)).then_some(shrink)
}

/// Verifies the replicas that changes wait for, one at a time.
pub(super) async fn run(parts: Arc<NodeParts>) {
    loop {
        let next = lock(&parts).waiting.pop();
        let Some(shrink) = next else {
            parts.slots.cluster.shrink_waits.notified().await;
            continue;
        };
        let (group, began) = (shrink.group, Instant::now());
        tracing::info!(%group, "verifying the leader of a group that is to shrink");
        let (is_sound, lasts) = match verify(&parts, group).await {
            Ok(()) => (true, VERIFIED_FOR),
            Err(why) => {
                tracing::warn!(%group, %why, "a group keeps its other replicas for now");
                (false, PAUSE.max(began.elapsed() * PAUSE_PER_READ))
            }
        };
        let mut shrinks = lock(&parts);
        shrinks.waiting.retain(|it| *it != shrink);
        shrinks.verdicts.insert(shrink, (is_sound, Instant::now() + lasts));
    }
}

async fn verify(parts: &Arc<NodeParts>, group: GroupId) -> Outcome<()> {
    scrub::verify_replica(parts, parts.node, group).await?;
    // A client may have met damage behind the scrub.
    scrub::damage(parts, group).map_or(Ok(()), |why| Err(Refused(why)))
}

fn lock(parts: &NodeParts) -> MutexGuard<'_, Shrinks> {
    parts.slots.cluster.shrinks.lock().unwrap_or_else(PoisonError::into_inner)
}
