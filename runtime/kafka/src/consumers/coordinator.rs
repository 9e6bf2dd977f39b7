//! Coordinator: one partition's groups, from their loading to the end of this node's leadership.
//!
//! ```text
//! calls, timers → Table ─queue→ one batch at a time → log → Table → answers
//! ```
//!
//! Promise: memory never goes on after a write whose outcome is unknown. Without members and calls nothing runs.
//! Not here: what calls mean (`calls`), and starting again (`coordinators`).

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use polyraft::{GroupHandle, LeaderGuard, ProposeError, ReadError, Response, Term};
use prost::Message;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::yield_now;

use super::commands::{Page, Question};
use super::group::Group;
use super::lag::Measurements;
use super::table::Table;
use crate::protocol::ErrorCode;

/// Before a batch that found the node overloaded is proposed again.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(20);

pub struct Coordinator {
    pub term: Term,
    pub lags: watch::Sender<Measurements>,
    /// Its proposals count only in this node's term.
    pub partition: GroupHandle,
    /// `None` once it is closed.
    table: Mutex<Option<Table>>,
    has_writes: Notify,
    has_earlier_timer: Notify,
    on_close: Notify,
}

/// Why a coordinator cannot go on. It may be loaded again.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("a write failed")]
    Write(#[from] ProposeError),
    #[error("a read failed")]
    Read(#[from] ReadError),
    #[error("an answer cannot be decoded")]
    Decode(#[from] prost::DecodeError),
    #[error("a group without offsets in memory has some in the state")]
    Diverged,
    #[error("the coordinator is closed")]
    Closed,
}

/// The runtime's clock, which tests can pause.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Waits for the answer to a call. Without one, the coordinator was closed.
pub async fn answer<T>(receiver: oneshot::Receiver<T>) -> Result<T, ErrorCode> {
    receiver.await.map_err(|_| ErrorCode::NOT_COORDINATOR)
}

/// Proposes again while the runtime has no room. Nothing was proposed then, so the groups need no reload, which would restart
/// their rebalances and sessions.
pub async fn outlast_overload<T, F>(mut propose: impl FnMut() -> F) -> Result<T, ProposeError>
where
    F: Future<Output = Result<T, ProposeError>>,
{
    loop {
        match propose().await {
            Err(ProposeError::Overloaded { .. }) => tokio::time::sleep(OVERLOAD_PAUSE).await,
            outcome => return outcome,
        }
    }
}

impl Coordinator {
    /// Reads all groups. This node must have applied everything that was proposed before.
    pub async fn load(leader: &LeaderGuard, initial_delay: Duration) -> Result<Self, Failure> {
        let (term, partition) = (leader.term(), leader.group().clone());
        let (mut table, mut after) = (Table::new(initial_delay), None);
        loop {
            let page =
                Page::decode(partition.read_stale(Question::Groups(()).of("", after)).await?)?;
            for stored in page.groups {
                table.restore(&stored.id, Group::restore(stored.membership, now()));
            }
            after = page.last;
            if after.is_none() {
                let (has_writes, has_earlier_timer, on_close) = Default::default();
                let table = Mutex::new(Some(table));
                return Ok(Self {
                    term,
                    lags: watch::Sender::default(),
                    partition,
                    table,
                    has_writes,
                    has_earlier_timer,
                    on_close,
                });
            }
        }
    }

    /// Runs `call` on the table, under its lock.
    pub fn with<T>(
        &self,
        call: impl FnOnce(&mut Table) -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        let table = table.as_mut().ok_or(ErrorCode::NOT_COORDINATOR)?;
        let before = table.wake();
        let result = call(table);
        if table.has_writes() {
            self.has_writes.notify_one();
        }
        if table.wake().is_some_and(|after| before.is_none_or(|before| after < before)) {
            self.has_earlier_timer.notify_one();
        }
        result
    }

    /// The same for duties, which end with the coordinator.
    pub fn visit<T>(&self, call: impl FnOnce(&mut Table) -> T) -> Result<T, Failure> {
        self.with(|table| Ok(call(table))).map_err(|_| Failure::Closed)
    }

    /// Proposes a command behind all that are queued.
    pub async fn write(&self, command: Bytes) -> Result<Response, ErrorCode> {
        answer(self.with(|table| table.write(command))?).await
    }

    /// A linearizable read. It ends with the coordinator, so that the client looks for the next one.
    pub async fn read(&self, query: Bytes) -> Result<Page, ErrorCode> {
        let closed = self.on_close.notified();
        self.with(|_| Ok(()))?;
        let answer = tokio::select! {
            biased;
            answer = self.partition.read(query) => answer,
            () = closed => return Err(ErrorCode::NOT_COORDINATOR),
        };
        match answer {
            Ok(page) => Page::decode(page).map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR),
            Err(ReadError::Overloaded { .. }) => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
            Err(ReadError::Query { .. }) => Err(ErrorCode::UNKNOWN_SERVER_ERROR),
            Err(_) => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    /// A read that sends no message, and so lets the partition stay quiesced.
    pub async fn read_stale(&self, query: Bytes) -> Result<Page, Failure> {
        Ok(Page::decode(self.partition.read_stale(query).await?)?)
    }

    /// Drops all groups. Waiting and later calls get NOT_COORDINATOR.
    pub fn close(&self) {
        self.table.lock().unwrap_or_else(PoisonError::into_inner).take();
        self.on_close.notify_waiters();
    }

    /// Proposes what the table queues, until a write fails.
    pub async fn run_writes(&self) -> Result<(), Failure> {
        loop {
            let writes = self.visit(Table::take_writes)?;
            if writes.is_empty() {
                self.has_writes.notified().await;
                continue;
            }
            let commands = || writes.iter().map(|write| write.command.clone()).collect();
            let applied = outlast_overload(|| self.partition.propose_batch(commands())).await?;
            for (write, response) in writes.into_iter().zip(applied.responses) {
                self.visit(|table| table.on_written(write, response, now()))?;
                tokio::task::consume_budget().await;
            }
        }
    }

    /// Serves the groups' timers.
    pub async fn run_timers(&self) -> Result<(), Failure> {
        loop {
            match self.visit(|table| table.wake())? {
                None => self.has_earlier_timer.notified().await,
                Some(at) if at <= now() => {
                    self.visit(|table| table.on_time(now()))?;
                    yield_now().await;
                }
                Some(at) => {
                    let earlier = self.has_earlier_timer.notified();
                    let _ = tokio::time::timeout_at(at.into(), earlier).await;
                }
            }
        }
    }
}
