//! Versions: a partition for a command that only newer state machines know.
//!
//! Promise: an answer is kept only for the group that has recorded it. A partition that is created anew is asked again.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use polyraft_core::cluster::skip::ReplicaError;
use polyraft_core::ids::GroupId;

use super::{TopicError, TopicHandle};
use crate::group_handle::GroupHandle;

/// By index, the group that was asked last, and its answer.
#[derive(Default)]
pub(super) struct Recorded(Mutex<BTreeMap<u32, (GroupId, u32)>>);

impl Recorded {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, (GroupId, u32)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TopicHandle {
    /// As [`Self::partition`], once all of its replicas have a state machine of at least `version`. Call it before each command that
    /// older machines do not know.
    ///
    /// Until the cluster has recorded the version, each call is one of [`Node::machine_version`](crate::Node::machine_version), **which cannot be
    /// undone**, asks all replicas, and ignores this handle's deadline. From then on, at cluster version 14, the first call for a partition needs its
    /// quorum and the registry's. Later ones, also of clones, do not wait.
    ///
    /// # Errors
    /// [`TopicError::OlderMachine`], [`TopicError::Replica`], or as for [`Self::partition`].
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// ```
    /// # async fn run(accounts: polyraft::TopicHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// let partition = accounts.partition_with_version(accounts.index_for("alice"), 2).await?;
    /// partition.propose("a command that version 2 has added").await?;
    /// # Ok(()) }
    /// ```
    pub async fn partition_with_version(
        &self,
        index: u32,
        version: u32,
    ) -> Result<GroupHandle, TopicError> {
        let partition = self.partition(index)?;
        let group = partition.id();
        let kept = self.versions.lock().get(&index).filter(|it| it.0 == group).map_or(0, |it| it.1);
        // A restore may have taken the version back.
        if kept.min(self.node.metadata().required_version(group)) >= version {
            return Ok(partition);
        }
        let registry = self.node.read_metadata().await.map_err(ReplicaError::from)?;
        let found = match registry.required_version(group) {
            // All replicas have answered once, and one may be down now. Only the group's own record may be missing.
            recorded if recorded >= version => {
                self.node.require_version(group, recorded).await.map(|()| recorded)?
            }
            _ => self.node.machine_version(group).await?,
        };
        self.versions.lock().insert(index, (group, found));
        if found < version {
            let name = self.name.to_string();
            return Err(TopicError::OlderMachine { name, index, found, asked: version });
        }
        Ok(partition)
    }
}
