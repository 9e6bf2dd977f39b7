//! Outbox: what waits for one client, bounded in number and in bytes.
//!
//! ```text
//! feed, stream ─Notice→ [outbox] ─→ responses
//! ```
//!
//! Promise: events of [`BYTES_MAX`] bytes wait at most, or those of one read if they are more. One more read may be on its way.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::delivery::Delivery;
use super::notice::Notice;
use crate::limits::event_memory::bytes_of;
use crate::limits::room::SMALL_BYTES;

/// Bytes of events that wait for a client; beyond that its watchers fall behind and catch up.
const BYTES_MAX: usize = 16 << 20;

/// The end where notices go in.
#[derive(Clone)]
pub(crate) struct Outbox {
    notices: mpsc::Sender<(Waiting, Room)>,
    /// A permit for each byte that may wait.
    room: Arc<Semaphore>,
    /// For the one watcher that reads to catch up.
    reading: Arc<Semaphore>,
    id: u64,
}

/// The end where they come out.
pub(crate) struct Notices {
    queue: mpsc::Receiver<(Waiting, Room)>,
    begun: Option<(Delivery, Room)>,
    /// Of the last notice. The next one is asked for only when that one is nearly sent.
    held: Option<Held>,
}

/// What takes one place.
enum Waiting {
    Notice(Notice),
    /// With what is kept until the client has read it.
    Holding(Notice, Held),
    Delivery(Delivery),
    /// Answered once the client has taken all before it.
    Mark(oneshot::Sender<()>),
}

type Held = Box<dyn Send + Sync>;

/// Held until the client has taken what waited.
type Room = OwnedSemaphorePermit;

/// An outbox with `places` places.
pub(crate) fn outbox(places: usize) -> (Outbox, Notices) {
    let (notices, queue) = mpsc::channel(places);
    let (room, reading) = (Arc::new(Semaphore::new(BYTES_MAX)), Arc::new(Semaphore::new(1)));
    static NEXT_ID: AtomicU64 = AtomicU64::new(0);
    let id = NEXT_ID.fetch_add(1, Relaxed);
    (Outbox { notices, room, reading, id }, Notices { queue, begun: None, held: None })
}

impl Outbox {
    /// Equal for all clones, and higher for a later outbox.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Puts a notice in, if there is room now.
    pub fn try_send(&self, notice: Notice) -> bool {
        self.try_put(Waiting::Notice(notice))
    }

    /// The same for the notices of a delivery, all or none.
    pub(super) fn try_deliver(&self, delivery: Delivery) -> bool {
        self.try_put(Waiting::Delivery(delivery))
    }

    fn try_put(&self, waiting: Waiting) -> bool {
        let room = self.room.clone().try_acquire_many_owned(room_of(&waiting));
        room.is_ok_and(|room| self.notices.try_send((waiting, room)).is_ok())
    }

    /// Puts a notice in once there is room. Returns false if the client has gone.
    pub async fn send(&self, notice: Notice) -> bool {
        self.put(Waiting::Notice(notice)).await
    }

    /// The same, keeping `held` until the client has read the notice.
    pub async fn send_holding(&self, notice: Notice, held: Held) -> bool {
        self.put(Waiting::Holding(notice, held)).await
    }

    async fn put(&self, waiting: Waiting) -> bool {
        let room = self.room.clone().acquire_many_owned(room_of(&waiting)).await;
        let Ok(room) = room else { return false };
        self.notices.send((waiting, room)).await.is_ok()
    }

    /// The bytes of the events that wait.
    pub fn backlog(&self) -> usize {
        BYTES_MAX - self.room.available_permits()
    }

    /// Waits until the client has taken its backlog, and what its other watchers have read. A small backlog is not waited for.
    pub async fn read_alone(&self) -> Option<OwnedSemaphorePermit> {
        let alone = self.reading.clone().acquire_owned().await.ok();
        if self.backlog() > SMALL_BYTES as usize {
            let (mark, reached) = oneshot::channel();
            self.put(Waiting::Mark(mark)).await;
            reached.await.ok()?;
        }
        alone
    }

    /// Resolves once the client has gone.
    pub async fn closed(&self) {
        self.notices.closed().await;
    }
}

impl Notices {
    /// The next notice.
    pub async fn recv(&mut self) -> Option<Notice> {
        poll_fn(|context| self.poll_recv(context)).await
    }

    /// As [`Notices::recv`], for a stream.
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Notice>> {
        self.held = None;
        loop {
            if let Some(notice) = self.begun.as_mut().and_then(|(delivery, _)| delivery.next()) {
                return Poll::Ready(Some(notice));
            }
            self.begun = None;
            match ready!(self.queue.poll_recv(context)) {
                Some((Waiting::Delivery(delivery), room)) => self.begun = Some((delivery, room)),
                Some((Waiting::Notice(notice), _)) => return Poll::Ready(Some(notice)),
                Some((Waiting::Holding(notice, held), _)) => {
                    self.held = Some(held);
                    return Poll::Ready(Some(notice));
                }
                Some((Waiting::Mark(reached), _)) => _ = reached.send(()),
                None => return Poll::Ready(None),
            }
        }
    }
}

/// The room that its events take: all of it at most.
fn room_of(waiting: &Waiting) -> u32 {
    let bytes = match waiting {
        Waiting::Delivery(delivery) => delivery.events().map(bytes_of).sum(),
        Waiting::Notice(Notice::Events { events, .. }) => events.iter().map(bytes_of).sum(),
        // One at a time, which is charged elsewhere.
        Waiting::Notice(_) | Waiting::Holding(..) | Waiting::Mark(_) => 0,
    };
    BYTES_MAX.min(bytes) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::mvccpb::{Event, KeyValue};

    fn events(bytes: usize) -> Notice {
        let kv = KeyValue { value: vec![0; bytes].into(), ..KeyValue::default() };
        let events = vec![Event { kv: Some(kv), ..Event::default() }];
        Notice::Events { watch: 0, events, revision: 1, may_be_cut: false }
    }

    #[tokio::test(start_paused = true)]
    async fn a_watcher_catches_up_only_behind_the_backlog() {
        let (outbox, mut notices) = outbox(64);
        let patience = std::time::Duration::from_secs(1);
        assert!(outbox.try_send(events(1 << 20)));
        assert!(tokio::time::timeout(patience, outbox.read_alone()).await.is_err());
        tokio::spawn(async move { while notices.recv().await.is_some() {} });
        assert!(tokio::time::timeout(patience, outbox.read_alone()).await.unwrap().is_some());
    }

    /// Goal: a client that reads nothing costs bounded memory, and gets everything in the end. Method: places for
    /// more notices than there is room for their events.
    #[tokio::test]
    async fn events_wait_up_to_a_number_of_bytes() {
        let (outbox, mut notices) = outbox(64);
        let half = BYTES_MAX / 2;
        assert!(outbox.try_send(events(half)) && !outbox.try_send(events(half)));
        assert!(outbox.try_send(events(half / 2)), "there is room for a smaller one");
        assert!(outbox.try_send(Notice::Compacted { watch: 0, oldest: 1 }));
        let larger = outbox.send(events(2 * BYTES_MAX));
        let taken = async {
            for _ in 0..3 {
                notices.recv().await.unwrap();
            }
            assert!(notices.recv().await.is_some(), "it waits alone");
        };
        assert!(tokio::join!(larger, taken).0);
        assert!(outbox.try_send(events(half)));
        drop(notices);
        assert!(!outbox.send(events(1)).await);
    }
}
