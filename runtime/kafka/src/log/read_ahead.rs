//! Read-ahead: while a consumer that is behind works on one response, the records of its next one are read.
//!
//! Promise: a fetch gets only what it would read itself, and waits for no memory. Records that nobody fetches are dropped after a second.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use polyraft::GroupId;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

/// What all connections of a node read ahead together.
pub const MEMORY_BYTES: usize = 16 << 20;
/// Of one connection. With more partitions, their reads already run at once.
pub const PARTITIONS_MAX: usize = 4;
const KEPT_MAX: Duration = Duration::from_secs(1);

/// What a read returns depends on nothing else, unless the log's bounds have passed the offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wanted {
    pub group: GroupId,
    /// Of the leader. Only a restore or a recovery changes records, and both change the epoch.
    pub epoch: i32,
    pub offset: i64,
    pub bytes_max: usize,
}

/// The way to ask a read's task for its records.
type Claim = oneshot::Sender<oneshot::Sender<Bytes>>;

/// The reads of one connection that no fetch has asked for yet.
#[derive(Default)]
pub struct ReadAhead(Mutex<Vec<(Wanted, Claim)>>);

impl ReadAhead {
    fn begun(&self) -> MutexGuard<'_, Vec<(Wanted, Claim)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `read` in a task, if the connection and `memory` have room. It gives `None` after an error, which the fetch then meets itself.
    pub fn begin(
        &self,
        wanted: Wanted,
        memory: &Arc<Semaphore>,
        read: impl Future<Output = Option<Bytes>> + Send + 'static,
    ) {
        let mut begun = self.begun();
        begun.retain(|(other, claim)| other.group != wanted.group && !claim.is_closed());
        if begun.len() >= PARTITIONS_MAX {
            return;
        }
        let Ok(permit) = memory.clone().try_acquire_many_owned(wanted.bytes_max as u32) else {
            return;
        };
        let (claim, claimed) = oneshot::channel();
        begun.push((wanted, claim));
        tokio::spawn(async move {
            let _permit = permit;
            if let Some(records) = read.await
                && let Ok(Ok(fetch)) = timeout(KEPT_MAX, claimed).await
            {
                let _ = fetch.send(records); // An Err means that the connection has ended.
            }
        });
    }

    /// The records, once they are read; `None` if they are not, or no longer, kept.
    pub async fn take(&self, wanted: Wanted) -> Option<Bytes> {
        let (_, claim) = self.begun().extract_if(.., |(it, _)| *it == wanted).next()?;
        let (fetch, records) = oneshot::channel();
        claim.send(fetch).ok()?;
        records.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    fn wanted(group: u64) -> Wanted {
        Wanted { group: GroupId::new(group), epoch: 1, offset: 7, bytes_max: 100 }
    }

    async fn slow_read() -> Option<Bytes> {
        sleep(3 * KEPT_MAX).await;
        Some("records".into())
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_same_read_gets_the_records_and_only_once() {
        let (ahead, memory) = (ReadAhead::default(), Arc::new(Semaphore::new(100)));
        ahead.begin(wanted(1), &memory, slow_read());
        let others =
            [Wanted { epoch: 2, ..wanted(1) }, Wanted { offset: 8, ..wanted(1) }, wanted(2)];
        for other in others {
            assert_eq!(ahead.take(other).await, None);
        }
        assert_eq!(ahead.take(wanted(1)).await, Some("records".into()));
        assert_eq!((ahead.take(wanted(1)).await, memory.available_permits()), (None, 100));
    }

    #[tokio::test(start_paused = true)]
    async fn records_that_nobody_fetches_free_their_memory() {
        let (ahead, memory) = (ReadAhead::default(), Arc::new(Semaphore::new(1_000)));
        (1..=9).for_each(|group| ahead.begin(wanted(group), &memory, slow_read()));
        assert_eq!(memory.available_permits(), 600);
        sleep(5 * KEPT_MAX).await;
        assert_eq!((ahead.take(wanted(1)).await, memory.available_permits()), (None, 1_000));
    }
}
