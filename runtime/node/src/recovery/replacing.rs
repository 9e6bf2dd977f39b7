//! Replacing all other replicas of a group by copies of a chosen one.
//!
//! ```text
//! the source is verified, and leads → all are fenced → their logs are compared → the source alone is reinstated
//!     → it jumps, as the only voter → the others are retired → the reconcilers add replicas
//! ```
//!
//! Promise: after the jump no other state of the group can lead or send a snapshot. Nothing is deleted before it.
//! No step keeps a record: a repetition finds a fenced source, as after a comparison.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use polyraft_actors::control::maintenance::{
    Outcome, Refused, Unavailable, call, positions, retried,
};
use polyraft_actors::control::scrub::verify_replica;
use polyraft_actors::control::{checked_change, leader_calls};
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::cluster::fence::ReplicaFence;
use polyraft_core::cluster::registry::{
    REGISTRY_GROUP, Refusal, Registry, RegistryError, ReplicaState,
};
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::proto::{Differs, Recover, Reinstate};
use polyraft_core::maintenance::survivors::Survivors;

use super::applying::retire;
use crate::node::Node;

/// How long one step is repeated. The group is down during most.
const RETRY_MAX: Duration = Duration::from_secs(10);

pub(super) async fn replace(
    node: &Node,
    group: GroupId,
    source: NodeId,
    accept_data_loss: bool,
) -> Outcome<BTreeSet<NodeId>> {
    let required_version = check(node, group, source).await?.required_version(group);
    let parts = node.parts().clone();
    let replacement = Replacement { parts, group, source, accept_data_loss, required_version };
    let before = replacement.prepare().await?;
    let frozen = match replacement.isolate(&before).await {
        Ok(frozen) => frozen,
        Err(error) => {
            let outcome = match replacement.undo(&before).await {
                Ok(()) => "no replica is replaced".to_owned(),
                Err(why) => format!("it may be down until this is repeated ({why})"),
            };
            return Err(error.about(outcome));
        }
    };
    let replaced = replacement.finish(&frozen).await;
    replaced.map_err(|error| error.about("it may be down until this is repeated"))
}

/// Returns the current registry.
async fn check(node: &Node, group: GroupId, source: NodeId) -> Outcome<Arc<Registry>> {
    node.check_in_service()?;
    let registry = checked_change::current(node.parts()).await?;
    if registry.version() < WITH_DIGESTS {
        return Err(Refused(format!("choosing a source needs cluster version {WITH_DIGESTS}")));
    }
    if group == REGISTRY_GROUP {
        return Err(Refused("the registry's source cannot be chosen".into()));
    }
    let record = registry.groups().get(&group).filter(|it| !it.is_removed);
    let record = record.ok_or(RegistryError::from(Refusal::UnknownGroup(group)))?;
    if !record.replicas.values().any(|it| it.node == source && it.state == ReplicaState::Wished) {
        return Err(Refused(format!("it has no replica on node {source} that is to stay")));
    }
    if node.health().await.lacks_snapshots(group) {
        return Err(Refused("its machine's own storage has no snapshots".into()));
    }
    Ok(registry)
}

struct Replacement {
    parts: Arc<NodeParts>,
    group: GroupId,
    source: NodeId,
    accept_data_loss: bool,
    /// The source's log may lack it.
    required_version: u32,
}

impl Replacement {
    /// Does what can be done while the group serves, and returns its replicas.
    async fn prepare(&self) -> Outcome<Survivors> {
        let source = self.source;
        let replicas = self.survey().await?;
        if let Some(why) = &replicas.0[&source].fault {
            if !why.starts_with(&ReplicaFence::Differs.to_string()) {
                return Err(Refused(format!("its replica on node {source} is faulted: {why}")));
            }
            return Ok(replicas);
        }
        self.verify().await?;
        if replicas.is_quorum(|_| true) {
            // A leader's log has every write. That only makes success likely: `isolate` checks the logs.
            let led = leader_calls::call(&self.parts, self.group, Some(source), RETRY_MAX).await;
            if let Err(error) = led {
                tracing::warn!(%error, "the source of a replacement does not lead");
            }
        }
        self.survey().await
    }

    /// Leaves only the source in service, and returns the replicas as they were when none ran.
    async fn isolate(&self, before: &Survivors) -> Outcome<Survivors> {
        let source = self.source;
        let mut running = serving(before);
        // The source is the last, so that the others elect no leader.
        running.sort_by_key(|(node, _)| *node == source);
        for (node, replica) in running {
            self.fence(node, replica).await?;
        }
        let frozen = self.survey().await?;
        if !serving(&frozen).is_empty() {
            return Err(Unavailable("its replicas have changed meanwhile".into()));
        }
        if !frozen.has_all_committed(source) {
            let ends = log_ends(&frozen);
            if !self.accept_data_loss {
                return Err(Refused(format!(
                    "node {source} may lack acknowledged writes ({ends}): choose another node, or accept the data loss"
                )));
            }
            tracing::warn!(group = %self.group, %source, ends, "a replacement may lose writes");
        }
        self.reinstate(source, before.0[&source].replica).await?;
        if before.0[&source].fault.is_some() {
            // It could not be read while it was fenced.
            self.verify().await?;
        }
        Ok(frozen)
    }

    /// Puts the fences back as they were `before`, on as many nodes as answer.
    async fn undo(&self, before: &Survivors) -> Outcome<()> {
        let source = &before.0[&self.source];
        if source.fault.is_some() {
            // First, or a snapshot of the others could overwrite it.
            self.fence(self.source, source.replica).await?;
        }
        let mut outcomes = Vec::new();
        for (node, replica) in serving(before) {
            outcomes.push(self.reinstate(node, replica).await);
        }
        outcomes.into_iter().collect()
    }

    /// The steps that cannot be undone. Returns the nodes whose replicas are retired.
    async fn finish(&self, frozen: &Survivors) -> Outcome<BTreeSet<NodeId>> {
        let mut others = Vec::from_iter(frozen.0.iter().map(|(node, it)| (*node, it.replica)));
        // One whose id cannot be read never starts, and its node has it replaced.
        others.retain(|(node, replica)| *node != self.source && *replica != 0);
        // A replica that is only faulted would return with a restart.
        for &(node, replica) in &others {
            self.fence(node, replica).await?;
        }
        let source = &frozen.0[&self.source];
        let (replica, last) = (source.replica, source.last);
        let (group, required_version) = (self.group.get(), self.required_version);
        let recover = Recover { group, replica, last, required_version, ..Recover::default() };
        self.tell(self.source, Kind::Recover(recover)).await?;
        for &(_, replica) in &others {
            retire(&self.parts, self.group, replica).await?;
        }
        Ok(others.into_iter().map(|(node, _)| node).collect())
    }

    /// All replicas, of which one is the source's. A node that does not answer could not be fenced.
    async fn survey(&self) -> Outcome<Survivors> {
        let (replicas, mut errors) = positions::of_group(&self.parts, self.group, true).await;
        match errors.pop() {
            Some(error) => Err(error.about("all of its nodes must answer")),
            None if replicas.0.contains_key(&self.source) => Ok(replicas),
            None => Err(Refused(format!("it has no replica on node {}", self.source))),
        }
    }

    async fn verify(&self) -> Outcome<()> {
        verify_replica(&self.parts, self.source, self.group).await
    }

    async fn fence(&self, node: NodeId, replica: u64) -> Outcome<()> {
        let detail = format!("the group's replicas are being replaced from node {}", self.source);
        self.tell(node, Kind::Differs(Differs { group: self.group.get(), replica, detail })).await
    }

    async fn reinstate(&self, node: NodeId, replica: u64) -> Outcome<()> {
        self.tell(node, Kind::Reinstate(Reinstate { group: self.group.get(), replica })).await
    }

    async fn tell(&self, node: NodeId, step: Kind) -> Outcome<()> {
        retried(RETRY_MAX, || call(&self.parts, node, step.clone())).await.map(drop)
    }
}

/// The node and the id of each replica in service.
fn serving(replicas: &Survivors) -> Vec<(NodeId, u64)> {
    replicas.serving().map(|(node, it)| (node, it.replica)).collect()
}

fn log_ends(replicas: &Survivors) -> String {
    let ends = replicas.0.iter().map(|(node, it)| match it.last {
        0 => format!("node {node} shows no log"),
        last => format!("node {node} ends at entry {last} of term {}", it.last_term),
    });
    Vec::from_iter(ends).join(", ")
}
