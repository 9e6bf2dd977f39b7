//! Applier: the actor that keeps one group's state machine, and its [scheduler](super::apply_scheduler).
//!
//! ```text
//! held answers, flush intervals, Flushed ─→ Applier ─→ scheduler ←─ Group, stale reads, workers
//! ```
//!
//! The machine never runs on this actor's thread: slices, bounded in bytes and time, run on workers. So a slow machine
//! delays neither its siblings nor its own group's heartbeats (AP-10, AP-12, TK-3).
//!
//! Promise: no slice begins while this actor stands still, or after it is gone. A panic of the machine is a panic of
//! this actor, and the supervisor rebuilds the group from what is durable.

use std::any::Any;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use polyraft_core::apply::executor::Executor;

use crate::group::apply_scheduler::{ApplyPorts, ApplyScheduler};
use crate::group::entry_metrics::EntryMetrics;
use crate::group::held_answers::HOLD_SWEEP;
use crate::group::messages::{Applied, ApplyFailed, FlushTick, FlusherReplaced, HoldAnswers};
use crate::node::directory::GroupCell;
use crate::node::messages::{Flush, Flushed};
use crate::node::stall::Stall;
use crate::runtime::clock::Clock;
use crate::runtime::guard::{DownGuard, Kill};
use crate::runtime::mailbox::messages;
use crate::runtime::workers::Workers;

messages!(Panicked, Resume, SweepHeld);

/// Fact from a worker: a slice has panicked. At most one per life.
pub(super) struct Panicked(pub Box<dyn Any + Send>);

/// To itself: a stall is over.
struct Resume;

/// To itself, while answers wait: some may have waited long enough. One at a time.
struct SweepHeld;

/// The bounds of an applier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApplierConfig {
    /// Charged bytes of one slice, never less than one entry.
    pub slice_bytes_max: usize,
    /// After this long a slice ends with its current entry, so that queries get their turn.
    pub slice_duration_max: Duration,
    /// Bytes in the write buffer that start a flush. At twice as many, with a flush outstanding,
    /// applying waits.
    pub flush_bytes: usize,
    /// Queries that may wait for their index, and as many answers to forwarded proposals; an answer
    /// beyond that does not wait.
    pub queries_max: usize,
}

impl Default for ApplierConfig {
    fn default() -> Self {
        Self {
            slice_bytes_max: 1 << 20,
            slice_duration_max: Duration::from_millis(5),
            flush_bytes: 4 << 20,
            queries_max: 65_536,
        }
    }
}

/// Whom an applier works with.
pub struct ApplierPorts {
    /// Where machines run.
    pub workers: Arc<dyn Workers>,
    /// Bounds a slice's time.
    pub clock: Arc<dyn Clock>,
    /// Makes state durable.
    pub flusher: Recipient<Flush>,
    /// Where the group is published.
    pub cell: Arc<GroupCell>,
    /// The group.
    pub applied: Recipient<Applied>,
    /// Who takes a faulted group out of service.
    pub failed: Recipient<ApplyFailed>,
    pub(crate) metrics: Arc<EntryMetrics>,
}

/// The actor.
pub struct Applier {
    scheduler: Arc<ApplyScheduler>,
    sweeping: bool,
    _guard: DownGuard,
}

impl Applier {
    /// An applier for one life of a group. It opens `scheduler`, which was made for the state of `executor`.
    pub fn new(
        scheduler: Arc<ApplyScheduler>,
        executor: Executor,
        ports: ApplierPorts,
        guard: DownGuard,
        ctx: &Context<Self>,
    ) -> Self {
        let (flushed, panicked) = (ctx.address().recipient(), ctx.address().recipient());
        scheduler.open(Box::new(executor), ApplyPorts { ports, flushed, panicked });
        Self { scheduler, sweeping: false, _guard: guard }
    }

    /// One timer at a time, and none while nothing waits.
    fn sweep_later(&mut self, answers_wait: bool, ctx: &mut Context<Self>) {
        if answers_wait && !self.sweeping {
            self.sweeping = true;
            ctx.notify_later(SweepHeld, HOLD_SWEEP);
        }
    }
}

impl Actor for Applier {
    type Context = Context<Self>;
}

/// The scheduler closes before the mailbox does. So no flush can follow once a rebuild finds this actor gone.
impl Drop for Applier {
    fn drop(&mut self) {
        self.scheduler.close();
    }
}

impl Handler<Kill> for Applier {
    type Result = ();

    fn handle(&mut self, kill: Kill, ctx: &mut Self::Context) {
        kill.obey(ctx);
    }
}

impl Handler<Stall> for Applier {
    type Result = ();

    fn handle(&mut self, stall: Stall, ctx: &mut Self::Context) {
        self.scheduler.pause(true);
        stall.obey(self, ctx);
        ctx.notify(Resume);
    }
}

impl Handler<Resume> for Applier {
    type Result = ();

    fn handle(&mut self, _: Resume, _: &mut Self::Context) {
        self.scheduler.pause(false);
    }
}

impl Handler<Panicked> for Applier {
    type Result = ();

    fn handle(&mut self, Panicked(panic): Panicked, _: &mut Self::Context) {
        resume_unwind(panic);
    }
}

impl Handler<HoldAnswers> for Applier {
    type Result = ();

    fn handle(&mut self, HoldAnswers(answers): HoldAnswers, ctx: &mut Self::Context) {
        self.sweep_later(self.scheduler.hold(answers), ctx);
    }
}

impl Handler<SweepHeld> for Applier {
    type Result = ();

    fn handle(&mut self, _: SweepHeld, ctx: &mut Self::Context) {
        self.sweeping = false;
        self.sweep_later(self.scheduler.sweep_held(), ctx);
    }
}

impl Handler<FlushTick> for Applier {
    type Result = ();

    fn handle(&mut self, _: FlushTick, _: &mut Self::Context) {
        self.scheduler.on_interval();
    }
}

impl Handler<Flushed> for Applier {
    type Result = ();

    fn handle(&mut self, flushed: Flushed, _: &mut Self::Context) {
        self.scheduler.on_flushed(flushed.applied);
    }
}

impl Handler<FlusherReplaced> for Applier {
    type Result = ();

    fn handle(&mut self, replaced: FlusherReplaced, _: &mut Self::Context) {
        self.scheduler.on_flusher_replaced(replaced.to);
    }
}

#[cfg(test)]
mod apply_tests;
#[cfg(test)]
mod tests;
