//! Applier: the actor that keeps one group's state machine, and its [scheduler](crate::apply::scheduler).
//!
//! ```text
//! held answers, flush intervals, Flushed ─→ Applier ─→ scheduler ←─ Group, stale reads, workers
//! ```
//!
//! The machine never runs on this actor's thread: slices, bounded in bytes and time, run on workers. So a slow machine
//! delays neither its siblings nor its own group's heartbeats (AP-10, AP-12, TK-3).
//!
//! Promise: no slice begins while this actor is stalled, or after it is gone. A panic of the machine is a panic of
//! this actor, and the supervisor rebuilds the group from what is durable.

use std::panic::resume_unwind;
use std::sync::Arc;

use actix::prelude::*;
use polyraft_core::apply::executor::Executor;

pub use crate::apply::config::ApplierConfig;
use crate::apply::scheduler::{ApplyPorts, ApplyScheduler, Panicked};
use crate::directory::GroupCell;
use crate::messages::disk::{Flush, Flushed};
use crate::messages::group::{Applied, ApplyFailed, FlushTick, FlusherReplaced, HoldAnswers};
use crate::proposals::entry_metrics::EntryMetrics;
use crate::proposals::held_answers::HOLD_SWEEP;
use crate::runtime::clock::Clock;
use crate::runtime::guard::{DownGuard, Kill};
use crate::runtime::mailbox::messages;
use crate::runtime::stall::Stall;
use crate::runtime::workers::Workers;

messages!(Resume, SweepHeld);

/// To itself: a stall is over.
struct Resume;

/// To itself, while answers wait: some may have waited long enough. One at a time.
struct SweepHeld;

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
    /// Takes a faulted group out of service.
    pub failed: Recipient<ApplyFailed>,
    pub(crate) metrics: Arc<EntryMetrics>,
}

/// The actor.
pub struct Applier {
    scheduler: Arc<ApplyScheduler<GroupCell>>,
    sweeping: bool,
    _guard: DownGuard,
}

impl Applier {
    /// An applier for one incarnation of a group. It opens `scheduler`, which was made for the state of `executor`.
    pub fn new(
        scheduler: Arc<ApplyScheduler<GroupCell>>,
        executor: Executor,
        ports: ApplierPorts,
        guard: DownGuard,
        ctx: &Context<Self>,
    ) -> Self {
        let (flushed, panicked) = (ctx.address().recipient(), ctx.address().recipient());
        let ApplierPorts { workers, clock, flusher, cell, applied, failed, metrics } = ports;
        let ports = ApplyPorts {
            workers,
            clock,
            flusher,
            cell,
            applied,
            failed,
            metrics,
            flushed,
            panicked,
        };
        scheduler.open(Box::new(executor), ports);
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
