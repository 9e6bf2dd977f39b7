//! Keeps this node's copy of the shared state current, and its own row in it.

use std::sync::Arc;
use std::time::Duration;

use polyraft::{GroupHandle, LogIndex, ReadError, Role};
use prost::Message;
use tokio::time::{sleep, timeout};

use super::machine::{Command, PutBroker, Rows};
use super::{Cluster, Shared, WITH_ACLS};

/// After a call that has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Longest wait for a change, after which the group is looked up again.
const POLL_MAX: Duration = Duration::from_secs(5);

impl Cluster {
    /// Runs until it is dropped. It creates no topic.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(
            self.follow(),
            self.publish(),
            self.renew_users(),
            self.warn_of_mismatches(),
            self.report_missing_topics(),
            self.report_obstacles()
        );
    }

    /// Waits until the internal topic exists.
    async fn await_group(&self) -> GroupHandle {
        self.await_metadata(|| self.existing_shared_group()).await.with_deadline(POLL_MAX)
    }

    /// Waits until `find` finds something in the node's metadata.
    pub(crate) async fn await_metadata<T>(&self, find: impl Fn() -> Option<T>) -> T {
        loop {
            let mut changes = self.node.watch_metadata(self.node.metadata().revision());
            if let Some(found) = find() {
                return found;
            }
            // A handle may come a moment after its topic.
            if let Ok(Err(_)) = timeout(4 * RETRY_PAUSE, changes.next()).await {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn follow(&self) {
        let (mut followed, mut next) = (None, LogIndex::ZERO);
        loop {
            let group = self.await_group().await;
            if followed.replace(group.id()) != Some(group.id()) {
                next = LogIndex::ZERO;
            }
            // A replica that has just been added has no rows until its snapshot has come.
            let (applied, first) = (group.status().applied, LogIndex::ZERO.next());
            let known = self.shared.borrow().users_version.to_be_bytes().to_vec();
            match group.read_behind(next.max(first), known).await.map(Rows::decode) {
                Ok(Ok(rows)) => {
                    self.shared.send_modify(|shared| shared.update(rows));
                    next = applied.next();
                }
                Err(ReadError::TimedOut { .. }) => {}
                Ok(Err(_)) | Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn publish(&self) {
        let (mut own, mut shared) = (self.own.subscribe(), self.shared.subscribe());
        let node = self.node.id().get();
        loop {
            let group = self.await_group().await;
            let mut row = own.borrow_and_update().clone();
            if self.node.cluster_version() < WITH_ACLS {
                row.listeners.clear();
            }
            let is_current = shared.borrow_and_update().brokers.get(&node) == Some(&row);
            if !is_current {
                let put = Command::PutBroker(PutBroker { node, row });
                if let Err(error) = group.propose(put).await {
                    tracing::debug!(%error, "this broker's address is not published yet");
                }
                sleep(RETRY_PAUSE).await;
                continue;
            }
            if group.status().role == Role::Leader
                && let Ok(Err(error)) = timeout(POLL_MAX, self.grow()).await
            {
                tracing::debug!(%error, "Kafka's internal topics keep their number of voters");
            }
            tokio::select! {
                biased;
                _ = own.changed() => {}
                _ = shared.changed() => {}
                () = sleep(POLL_MAX) => {}
            }
        }
    }
}

impl Shared {
    fn update(&mut self, Rows { brokers, users, users_version }: Rows) {
        if self.users_version != users_version {
            (self.users, self.users_version) = (Arc::new(users), users_version);
        }
        (self.brokers, self.is_read) = (brokers, true);
    }
}
