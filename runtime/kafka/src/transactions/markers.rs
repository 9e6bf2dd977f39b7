//! Markers: brings a transaction's end to its participants.

use std::sync::Arc;
use std::time::Duration;

use polyraft::{Priority, Registry, TopicId, with_causes};
use polyraft_service::mutation::may_pause;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::cluster::{Cluster, GROUPS_KIND};
use crate::participant::{End, PartitionId};
use crate::warning_limit::WarningLimit;
use crate::{consumers, partition};

/// First attempts of one coordinator that are in flight, and as many later ones. So a participant that is down delays no other.
const IN_FLIGHT_MAX: usize = 256;
const ATTEMPT_MAX: Duration = Duration::from_secs(2);
/// After a failed attempt: the first time, and at most.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// A warning follows this many attempts, but none so soon after another.
const ATTEMPTS_UNTOLD: u32 = 20;

/// The markers of one coordinator.
pub struct Markers {
    cluster: Arc<Cluster>,
    first_attempts: Semaphore,
    retries: Semaphore,
    wait_warnings: WarningLimit<60>,
}

impl Markers {
    pub fn new(cluster: Arc<Cluster>) -> Arc<Self> {
        let [first_attempts, retries] = [IN_FLIGHT_MAX; 2].map(Semaphore::new);
        Arc::new(Self { cluster, first_attempts, retries, wait_warnings: WarningLimit::default() })
    }

    /// Returns once `participant` has applied `end`, or exists no more.
    pub async fn deliver(self: Arc<Self>, participant: PartitionId, end: End) {
        may_pause().await;
        let mut pause = RETRY_PAUSE.0;
        for attempts in 0_u32.. {
            let turn =
                if attempts == 0 { &self.first_attempts } else { &self.retries }.acquire().await;
            let Err(error) = attempt(&self.cluster, participant, &end).await else { return };
            drop(turn);
            if attempts >= ATTEMPTS_UNTOLD && self.wait_warnings.allows() {
                let registry = self.cluster.node.metadata();
                let topic = registry
                    .topic_by_id(TopicId::new(participant.topic()))
                    .map(|it| it.name().to_owned());
                tracing::warn!(
                    topic,
                    partition = participant.index,
                    error,
                    "a transaction waits for a partition to end it"
                );
            }
            sleep(pause).await;
            pause = RETRY_PAUSE.1.min(2 * pause);
        }
    }
}

/// Neither a topic's minimum of replicas nor a full disk keeps a transaction open. False if it had ended there already.
pub async fn attempt(
    cluster: &Cluster,
    participant: PartitionId,
    end: &End,
) -> Result<bool, String> {
    let find = |registry: &Registry| {
        let topic = registry.topic_by_id(TopicId::new(participant.topic()))?;
        registry.partition(topic, participant.index).map(|_| topic.clone())
    };
    let found = match find(&cluster.node.metadata()) {
        // Only a quorum's word proves that it is deleted, or lost.
        None => find(&*cluster.node.read_metadata().await.map_err(|it| with_causes(&it))?),
        found => found,
    };
    let Some(topic) = found else { return Ok(false) };
    let group = cluster.node.partition(&topic, participant.index);
    let group = group.ok_or("this node does not know its group yet")?;
    let has_offsets = topic.kind() == GROUPS_KIND;
    let command =
        if has_offsets { consumers::end_command(end) } else { partition::end_command(end) };
    let group =
        group.with_deadline(ATTEMPT_MAX).with_priority(Priority::High).without_topic_minimum();
    let applied = group.propose(command).await.map_err(|it| with_causes(&it))?;
    let is_new = !applied.response.body().is_empty();
    applied.response.is_accepted().then_some(is_new).ok_or_else(|| "the marker was rejected".into())
}
