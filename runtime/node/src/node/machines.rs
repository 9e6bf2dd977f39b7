//! Machines: the versions that a group's replicas run, and the way past a command that none of them can apply.

use polyraft_actors::control::machine_calls;
use polyraft_core::apply::required_version;
use polyraft_core::cluster::registry::Refusal;
use polyraft_core::cluster::skip::ReplicaError;
use polyraft_core::error::ProposeError;
use polyraft_core::ids::{GroupId, LogIndex};

use crate::node::Node;

impl Node {
    /// The lowest [version](crate::StateMachine::machine_version) among all replicas of a group, learners and those being
    /// added included. Works on any node that knows the group. It asks the registry and every replica, so keep the answer.
    /// It holds for this group id. [`TopicHandle::partition_with_version`](crate::TopicHandle::partition_with_version) keeps it for you.
    ///
    /// **The group records the answer, and that cannot be undone:** from then on, a replica with an older machine is faulted before
    /// it applies anything. Below cluster version 7 nothing is recorded. Below 14, or without a registry, a restore may
    /// lose the record. Either is logged as a warning. A recovery keeps it while one node survives that has read it, as this one has.
    ///
    /// # Errors
    /// A replica's version is still unknown after 5 s: the error names its node. Or the registry does not answer, or has
    /// no such group. Or the group commits nothing; the version may be recorded all the same.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node, jobs: polyraft::GroupHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// if node.machine_version(jobs.id()).await? >= 2 {
    ///     jobs.propose("a command that version 2 has added").await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn machine_version(&self, group: GroupId) -> Result<u32, ReplicaError> {
        let lowest = machine_calls::lowest_version(self.parts(), group).await?;
        if lowest > 0 {
            self.require_version(group, lowest).await?;
        }
        Ok(lowest)
    }

    pub(crate) async fn require_version(
        &self,
        group: GroupId,
        version: u32,
    ) -> Result<(), ReplicaError> {
        if !machine_calls::require_version(self.parts(), group, version).await? {
            tracing::warn!(%group, version, "without cluster version 14, ask for the machines' version again after a restore");
        }
        let elsewhere = || self.group(&self.metadata().groups().get(&group)?.name);
        let handle = self.group_by_id(group).or_else(elsewhere);
        let handle = handle.ok_or(Refusal::UnknownGroup(group))?;
        let command = required_version::command(version);
        match handle.opening(required_version::SESSION).propose(command).await {
            Err(error @ ProposeError::OlderCluster { .. }) => {
                tracing::warn!(%group, version, %error, "older state machines are not kept out");
                Ok(())
            }
            proposed => proposed.map(drop).map_err(ReplicaError::NotRecorded),
        }
    }

    /// Has every replica reject a committed command without calling its machine. **This cannot be undone.**
    ///
    /// The status of a faulted replica names the entry (`index`) and the command (`sub_index`). Returns once the registry
    /// has the decision; the replicas then resume by themselves. Bootstraps the registry if the cluster has none. To repeat
    /// a skip is no error.
    ///
    /// # Errors
    /// No replica has stopped at the command, one has applied it, or one does not answer: see [`ReplicaError`]. It needs
    /// cluster version 7.
    ///
    /// # Cancellation
    /// Dropping the future is safe: either all replicas skip the command, or none.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::{GroupId, LogIndex};
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// // "… group 5, entry 812, command 3: the state machine panicked in apply: …"
    /// node.skip_command(GroupId::new(5), LogIndex::new(812), 3).await?;
    /// # Ok(()) }
    /// ```
    pub async fn skip_command(
        &self,
        group: GroupId,
        index: LogIndex,
        sub_index: u32,
    ) -> Result<(), ReplicaError> {
        machine_calls::skip(self.parts(), group, (index, sub_index)).await
    }
}
