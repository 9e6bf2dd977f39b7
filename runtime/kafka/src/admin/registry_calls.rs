//! One request's calls on the registry, within its timeout.
//!
//! Promise: a change that was decided on an outdated topic is decided again, a bounded number of times.
//! Not here: what to change (the handlers).

use std::sync::Arc;
use std::time::Duration;

use polyraft::{MetadataError, PartitionSpec, REGISTRY_GROUP, Registry, Topic, TopicConfig};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout_at};

use super::failure::Failure;
use crate::cluster::Cluster;
use crate::protocol::ErrorCode;

/// For requests without a timeout. Clients that send 0 mean "do not wait for leaders", and still expect the change.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(25);
const TIMEOUT_MAX: Duration = Duration::from_secs(300);
/// Partitions without a leader after this long lack a majority, and the client gains nothing by waiting.
const LEADERS_WAIT_MAX: Duration = Duration::from_secs(10);
const LEADERS_POLL: Duration = Duration::from_millis(10);
const ATTEMPTS_MAX: usize = 8;
const CUT_OFF_POLL: Duration = Duration::from_secs(1);
/// In a row. A detour takes a moment to be found.
const CUT_OFF_CHECKS: u32 = 4;

/// What becomes of a topic.
pub enum TopicChange {
    Nothing,
    Alter(TopicConfig),
    Grow(Vec<PartitionSpec>),
    Delete,
}

/// The calls of one request.
#[derive(Clone, Copy)]
pub struct RegistryCalls<'a> {
    pub cluster: &'a Cluster,
    until: Instant,
    leaders_until: Instant,
}

impl<'a> RegistryCalls<'a> {
    /// Starts the request's clock. `timeout_ms` is 0 or less if it has no timeout.
    pub fn new(cluster: &'a Cluster, timeout_ms: i32) -> Self {
        let asked = Duration::from_millis(timeout_ms.try_into().unwrap_or(0)).min(TIMEOUT_MAX);
        let (now, timeout) =
            (Instant::now(), if asked.is_zero() { TIMEOUT_DEFAULT } else { asked });
        // The client gives up at its timeout, and must learn of a success before that.
        Self { cluster, until: now + timeout, leaders_until: now + asked / 2 }
    }

    /// Runs `call` until the timeout, or until this node is cut off. After the timeout it is not begun.
    pub async fn within<T>(self, call: impl Future<Output = T>) -> Result<T, Failure> {
        let why = "the request's timeout has passed; the change may still be made";
        let late = || Failure::new(ErrorCode::REQUEST_TIMED_OUT, why);
        if Instant::now() >= self.until {
            return Err(late());
        }
        tokio::select! {
            biased;
            outcome = timeout_at(self.until, call) => outcome.map_err(|_| late()),
            () = self.until_cut_off() => {
                let why = "this broker does not reach the registry: ask another one. The change may still be made";
                Err(Failure::new(ErrorCode::REQUEST_TIMED_OUT, why))
            }
        }
    }

    /// Returns once this node has had no way to the registry for a few checks. The others name another controller by then.
    async fn until_cut_off(self) {
        let fitness = self.cluster.node.fitness();
        let mut checks = 0;
        while checks < CUT_OFF_CHECKS {
            sleep(CUT_OFF_POLL).await;
            checks = if fitness.is_out_of_reach(REGISTRY_GROUP) { checks + 1 } else { 0 };
        }
    }

    /// The registry with every change that was acknowledged before.
    pub async fn read(self) -> Result<Arc<Registry>, Failure> {
        Ok(self.within(self.cluster.node.read_metadata()).await??)
    }

    /// Makes the change that `decide` returns for `topic`, which the caller has read. Returns the topic, unless it is deleted.
    pub async fn change_topic(
        self,
        topic: &Topic,
        decide: impl Fn(&Topic) -> Result<TopicChange, Failure>,
    ) -> Result<Option<Topic>, Failure> {
        let (mut topic, mut attempts) = (topic.clone(), 1);
        loop {
            match self.within(self.commit(&topic, decide(&topic)?)).await? {
                Err(MetadataError::StaleEpoch { .. }) if attempts < ATTEMPTS_MAX => attempts += 1,
                outcome => return Ok(outcome?),
            }
            let registry = self.read().await?;
            let current = registry.topic_by_id(topic.id());
            topic = current.ok_or_else(|| Failure::unknown_topic(topic.name()))?.clone();
        }
    }

    async fn commit(
        self,
        topic: &Topic,
        change: TopicChange,
    ) -> Result<Option<Topic>, MetadataError> {
        let (node, id, epoch) = (&self.cluster.node, topic.id(), topic.epoch());
        match change {
            TopicChange::Nothing => Ok(Some(topic.clone())),
            TopicChange::Alter(config) => node.alter_topic(id, epoch, config).await.map(Some),
            TopicChange::Grow(added) => node.add_partitions(id, epoch, added).await.map(Some),
            TopicChange::Delete => node.delete_topic(id, epoch).await.map(|()| None),
        }
    }

    /// Waits until each topic's partitions from this index on have leaders, so that a client can use them at once.
    pub async fn await_leaders(self, topics: &[(&Topic, u32)]) {
        let all_led = async {
            for (topic, first) in topics {
                for index in *first..topic.partitions() {
                    consume_budget().await;
                    while self.lacks_leader(topic, index) {
                        sleep(LEADERS_POLL).await;
                    }
                }
            }
        };
        // The partitions exist either way.
        let _ =
            timeout_at(self.leaders_until.min(Instant::now() + LEADERS_WAIT_MAX), all_led).await;
    }

    fn lacks_leader(self, topic: &Topic, index: u32) -> bool {
        let group = self.cluster.node.partition(topic, index);
        group.is_some_and(|group| self.cluster.leader(&group).is_none())
    }
}
