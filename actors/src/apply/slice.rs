//! Apply slice: what a worker takes from a scheduler, and brings back.
//!
//! ```text
//! executor + entries + queries → [worker] → executor + what there was no time for
//! ```
//!
//! Waiters are answered here, entry by entry, before the slice is over (AP-11).

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::apply::executor::{ApplyFault, Executor, QueryError};
use polyraft_core::error::{ReadError, panic_text};
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::StorageError;
use polyraft_core::ports::files::Block;
use polyraft_core::time::Moment;

use crate::apply::backlog::Queries;
use crate::messages::group::Query;
use crate::messages::store_kind::{StoreKind, note_damage};
use crate::metric_catalogue::Stage;
use crate::proposals::entry_metrics::EntryMetrics;
use crate::proposals::proposal::CommittedEntry;
use crate::runtime::clock::Clock;

/// One turn of one group on a worker.
pub(super) struct ApplySlice {
    pub group: GroupId,
    /// The machine and its state.
    pub executor: Box<Executor>,
    /// To apply; afterwards, what there was no time for.
    pub entries: VecDeque<CommittedEntry>,
    /// To answer; afterwards, those whose index was not reached, and those that there was no time for.
    pub queries: Queries,
    /// Afterwards, how long the machine has worked.
    pub took: Duration,
    /// The entry that could not be applied, and why. The executor is then of no use.
    pub fault: Option<(LogIndex, ApplyFault)>,
    /// Afterwards, what queries have met.
    pub damage: Vec<StorageError>,
    /// Whether the machine opens its state first.
    pub open_first: bool,
    /// Whether its own storage is made durable in the end.
    pub persist: bool,
    /// After this long no further entry begins. Queries have as long again.
    pub duration_max: Duration,
    pub clock: Arc<dyn Clock>,
    pub metrics: Arc<EntryMetrics>,
}

impl ApplySlice {
    /// Applies entries for about `duration_max`, at least one, then answers queries. Blocks.
    pub fn run(&mut self) {
        let started = self.clock.now();
        if let Err(fault) = self.open() {
            self.fault = Some((self.executor.applied().next(), fault));
        }
        let (mut applied, mut took) = (0, Duration::ZERO);
        while self.fault.is_none() && (applied == 0 || took < self.duration_max) {
            let Some(committed) = self.entries.pop_front() else {
                break;
            };
            self.apply(committed);
            (applied, took) = (applied + 1, self.clock.now().since(started));
        }
        self.metrics.slice(applied, took);
        let (mut now, queries) = (started.after(took), std::mem::take(&mut self.queries));
        self.queries.urgent = self.answer_some(queries.urgent, true, &mut now);
        self.queries.others = self.answer_some(queries.others, false, &mut now);
        self.took = now.since(started);
        self.persist();
        // The cell counts bad blocks.
        if let Some((_, ApplyFault::Damaged(damage))) = &self.fault
            && Block::of(damage).is_none()
        {
            note_damage(StoreKind::State, damage);
        }
    }

    fn open(&mut self) -> Result<(), ApplyFault> {
        if self.open_first { self.executor.open() } else { Ok(()) }
    }

    /// Comes last: readers need not wait for the disk.
    fn persist(&mut self) {
        if self.persist
            && self.fault.is_none()
            && let Err(fault) = self.executor.persist()
        {
            self.fault = Some((self.executor.applied().next(), fault));
        }
    }

    fn apply(&mut self, committed: CommittedEntry) {
        let CommittedEntry { entry, waiters } = committed;
        match self.executor.apply_for(&entry, waiters.is_some()) {
            Ok((responses, not_applied)) => {
                failpoint::pass(Step::ApplyDone);
                self.metrics.applied(&responses);
                if let Some(waiters) = waiters {
                    let now = self.clock.now();
                    let took = waiters.since(now);
                    waiters.reached(now).resolve_all(
                        entry.index,
                        entry.term,
                        responses,
                        not_applied,
                    );
                    failpoint::pass(Step::ReplySent);
                    if let Some(took) = took {
                        self.metrics.reached(Stage::Applied, took);
                    }
                }
            }
            Err(fault) => {
                self.fault = Some((entry.index, fault));
                self.entries.push_front(CommittedEntry { entry, waiters });
            }
        }
    }

    /// Answers those whose index was reached, for about `duration_max` from `now` on, and returns the rest. An urgent query
    /// may have an effect, and so is asked even if its reader has gone.
    fn answer_some(
        &mut self,
        mut queries: Vec<Query>,
        is_urgent: bool,
        now: &mut Moment,
    ) -> Vec<Query> {
        let (reached, until) = (self.executor.applied(), now.after(self.duration_max));
        for query in queries.extract_if(.., |query| query.at_least <= reached) {
            if !is_urgent && query.reply.is_abandoned() {
                continue;
            }
            let answer = self.answer(&query);
            query.reply.send_as_of(reached, answer);
            *now = self.clock.now();
            if *now >= until {
                break;
            }
        }
        queries
    }

    fn answer(&mut self, query: &Query) -> Result<Bytes, ReadError> {
        let group = self.group;
        if self.fault.is_some() {
            return Err(ReadError::Faulted { group });
        }
        let ask = if query.of_feed { Executor::read_feed } else { Executor::query };
        // A query changes no state, so its panic is that caller's error, and the replica goes on.
        let answer = match catch_unwind(AssertUnwindSafe(|| ask(&self.executor, &query.query))) {
            Ok(answer) => answer,
            Err(panic) => match self.executor.take_damage() {
                Some(damage) => Err(QueryError::Damaged(damage)),
                None => {
                    let what = format!("the state machine panicked: {:.200}", panic_text(&*panic));
                    return Err(ReadError::Query { group, what });
                }
            },
        };
        answer.map_err(|error| match error {
            QueryError::Machine(error) => ReadError::Query { group, what: error.to_string() },
            QueryError::Damaged(damage) => {
                let what = damage.to_string();
                self.damage.push(damage);
                ReadError::Damaged { group, what }
            }
        })
    }
}
