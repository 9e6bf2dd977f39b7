//! Recovery from the loss of a quorum: groups go on with one surviving replica. **Acknowledged writes may be lost.**
//!
//! ```no_run
//! # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
//! let dead = [2, 3].map(polyraft::NodeId::new); // An operator has made sure that they stay down.
//! let plan = node.plan_recovery(dead, []).await?; // changes no data
//! println!("{:#?}", plan.groups);
//! node.recover(&plan).await?;
//! # Ok(()) }
//! ```
//!
//! `deploy/RECOVERY.md` is the runbook.

mod applying;
mod facts;
mod replacing;
mod verdicts;

use std::collections::{BTreeMap, BTreeSet};

use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::maintenance::MaintenanceError;
use serde::{Deserialize, Serialize};

use crate::node::Node;
use facts::Facts;
use verdicts::Verdicts;

/// What a recovery does. It can be stored as JSON between its plan and its application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecoveryPlan {
    /// The name of the cluster.
    pub cluster: String,
    /// The dead nodes, each with the numbers of the data directories that are given up.
    pub dead: BTreeMap<u64, BTreeSet<u64>>,
    /// The groups that were named; none for all that have lost their quorum with the dead nodes.
    pub only: Vec<String>,
    /// Those without a quorum, ascending by id. The registry is the last, if it is one of them.
    pub groups: Vec<GroupRecovery>,
    /// The titles of groups that were not named, and have no quorum without the dead nodes either. They lose their replicas there too,
    /// and stay down until they are recovered.
    #[serde(default)]
    pub left_out: Vec<String>,
    /// By group id, the highest [machine version](crate::Node::machine_version) that any surviving node has seen recorded. The recovery
    /// records it again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub required_versions: BTreeMap<u64, u32>,
    /// If the registry is recovered: the newest revision that a survivor has read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    known_revision: Option<u64>,
}

/// What a recovery does with one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupRecovery {
    /// Its id.
    pub group: u64,
    /// Its name; `TOPIC/INDEX` for a partition.
    pub title: String,
    /// What becomes of it.
    pub fate: Fate,
}

/// What becomes of a group without a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Fate {
    /// It goes on from this replica.
    Recovered(Survivor),
    /// No node has a replica. The group is removed, so that a backup can take its place.
    Lost,
    /// Every replica that is left is damaged or otherwise out of service, for these reasons. Nothing is done.
    Faulted(String),
}

/// The replica with a sound state that has most of a group's log. Entries after `last` are lost, if there were any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Survivor {
    /// Its node.
    pub node: u64,
    /// Its id.
    pub replica: u64,
    /// Its last entry.
    pub last: u64,
    /// That entry's term.
    pub last_term: u64,
    /// Entries up to here are known to be committed. Later ones take effect too, although their callers may have got an error.
    pub commit: u64,
    /// When the last write that it has applied was proposed, in milliseconds since the Unix epoch. Later ones may be missing.
    pub written_ms: Option<u64>,
    /// Other nodes whose replicas are damaged or out of service, and are deleted.
    pub deleted_on: Vec<u64>,
    /// The fault of each of those.
    #[serde(default)]
    pub faults: Vec<String>,
    /// The last entry that any of those, or its own damaged log, is known to have, if that is after `last`. The entries between are lost.
    #[serde(default)]
    pub deleted_last: Option<u64>,
    /// Set if no replica is sound: the damage of this one. Reads that meet it keep failing.
    #[serde(default)]
    pub damage: Option<String>,
    /// Set if its log is damaged: it goes on from its state, and from the entries before the damage.
    #[serde(default)]
    pub log_damage: Option<String>,
    /// Whether its node runs a release that cannot check it. Damage that it may have can spread to the new replicas.
    #[serde(default)]
    pub is_unverified: bool,
}

impl Node {
    /// Says what [`Node::recover`] would do, and changes no data. Works on any node that is left.
    ///
    /// Each chosen survivor reads all of its data first, and so does every replica of a named group that seems to have a quorum.
    /// That may take long. Damage has the same effect as at any read, and the next best replica is chosen.
    /// A survivor on release 0.1.2 stays [unverified](Survivor::is_unverified).
    ///
    /// With `groups`, only these are recovered: names of groups, of topics, or `TOPIC/INDEX`. That needs no dead node if replicas
    /// are damaged. The registry is recovered whenever it has no quorum.
    ///
    /// # Errors
    /// A dead node is connected or unknown; a node that may have a replica is neither dead nor answers; no group needs it.
    /// A survivor cannot be read to its end. That of the registry runs release 0.1.2, and lacks changes of topics.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// See [`crate::recovery`].
    pub async fn plan_recovery(
        &self,
        dead: impl IntoIterator<Item = NodeId>,
        groups: impl IntoIterator<Item = String>,
    ) -> Result<RecoveryPlan, MaintenanceError> {
        let dead = dead.into_iter().map(|node| (node.get(), BTreeSet::new())).collect();
        let only: Vec<_> = groups.into_iter().collect();
        let facts = Facts::gather(self, dead, false).await?;
        let (_, plan) = Verdicts::default().plan(self, facts, &only).await?;
        match plan.groups.is_empty() {
            true => Err(facts::nothing_to_recover()),
            false => Ok(plan),
        }
    }

    /// Carries a plan out, and returns what it has done. **This cannot be undone.** The dead nodes must stay down meanwhile.
    ///
    /// Their data directories are refused for good, and are fenced when they meet a survivor. The nodes stay members: they
    /// return with empty directories, or are removed. Machines are [told](crate::StateMachine::after_restore).
    ///
    /// # Errors
    /// As for [`Node::plan_recovery`], and if the plan no longer fits the facts. To call again goes on with what is left.
    ///
    /// # Cancellation
    /// Dropping the future is safe; call again.
    ///
    /// # Examples
    /// See [`crate::recovery`].
    pub async fn recover(&self, plan: &RecoveryPlan) -> Result<RecoveryPlan, MaintenanceError> {
        applying::apply(self, plan).await
    }

    /// **Deletes** all replicas of a group but that on `source`, and has new ones copied from it, whichever replica leads now.
    /// Returns their nodes once that is decided. The source may be one that a [comparison](Node::compare_replicas) has outvoted.
    ///
    /// The source is checked for damage first. The group stops briefly, or for all of that check if the source was outvoted. It
    /// goes on as after a recovery: with one voter at first, and its machines are [told](crate::StateMachine::after_restore).
    ///
    /// # Errors
    /// The source is damaged, or may lack acknowledged writes and `accept_data_loss` is not set. A node of the group does not
    /// answer. The group has no snapshots, or the cluster version is below 12. The error says if the group may be left down.
    ///
    /// # Cancellation
    /// Dropping the future may leave the group down; call again.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node, jobs: polyraft::GroupHandle) -> Result<(), polyraft::MaintenanceError> {
    /// let right = polyraft::NodeId::new(3); // An operator has looked at the row that differs.
    /// node.replace_replicas_from(jobs.id(), right, false).await?;
    /// # Ok(()) }
    /// ```
    pub async fn replace_replicas_from(
        &self,
        group: GroupId,
        source: NodeId,
        accept_data_loss: bool,
    ) -> Result<BTreeSet<NodeId>, MaintenanceError> {
        replacing::replace(self, group, source, accept_data_loss).await
    }
}
