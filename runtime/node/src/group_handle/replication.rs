//! Replication: on which replicas a handle's proposals must be, and which are in sync.

use std::sync::Arc;

use polyraft_core::cluster::ack::Ack;
use polyraft_core::cluster::leadership::Leadership;

use crate::group_handle::GroupHandle;

impl GroupHandle {
    /// The same handle, whose proposals return `Ok` only once they are durable where `ack` says.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::{Ack, ProposeError};
    /// # async fn run(group: polyraft::GroupHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// match group.with_ack(Ack::Datacenters(2)).with_min_in_sync(3).propose("pay 10").await {
    ///     Err(ProposeError::NotEnoughReplicas { .. }) => println!("in no log; safe to retry"),
    ///     Err(ProposeError::NotReplicated { index, .. }) => println!("entry {index} took effect; do not repeat it"),
    ///     applied => println!("entry {} is in two datacentres", applied?.index),
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_ack(&self, ack: Ack) -> Self {
        let mut handle = self.clone();
        handle.group.condition.ack = ack;
        handle
    }

    /// The same handle, whose proposals are refused unless this many voters are in sync, and return `Ok` only once that many
    /// have them on disk. It never lowers a topic's minimum.
    ///
    /// # Examples
    /// See [`GroupHandle::with_ack`].
    #[must_use]
    pub fn with_min_in_sync(&self, voters: u8) -> Self {
        let mut handle = self.clone();
        handle.group.condition.min_in_sync = voters;
        handle
    }

    /// The same handle, whose proposals need not meet their topic's minimum of voters in sync. They still commit on a majority.
    ///
    /// # Examples
    /// ```
    /// # async fn run(partition: polyraft::GroupHandle) -> Result<(), polyraft::ProposeError> {
    /// partition.without_topic_minimum().propose("delete old records").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn without_topic_minimum(&self) -> Self {
        let mut handle = self.clone();
        handle.group.ignores_topic_minimum = true;
        handle
    }

    /// The leader and the replicas in sync, as the leader has reported them: a tick and a network delay ago. `None` during
    /// an election, and once the leader's node has been silent for an election timeout. Never waits.
    ///
    /// # Examples
    /// See [`GroupHandle::leadership_changed`].
    pub fn leadership(&self) -> Option<Arc<Leadership>> {
        self.group.leaders().of(self.id())
    }

    /// Waits until [`GroupHandle::leadership`] differs from `known`, at most for the handle's deadline, and returns it.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// ```
    /// # async fn run(group: polyraft::GroupHandle) {
    /// let mut led = group.leadership();
    /// while led.as_ref().is_none_or(|led| led.is_under_replicated()) {
    ///     led = group.leadership_changed(led.as_deref()).await;
    /// }
    /// # }
    /// ```
    pub async fn leadership_changed(&self, known: Option<&Leadership>) -> Option<Arc<Leadership>> {
        let changed =
            tokio::time::timeout(self.deadline, self.group.leaders().changed(self.id(), known));
        changed.await.unwrap_or_else(|_| self.leadership())
    }
}
