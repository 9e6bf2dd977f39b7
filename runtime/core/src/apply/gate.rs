//! Gate: between a replica's executors and their machines. It keeps marked commands out, and notes where a machine fails.
//!
//! ```text
//! command ─skipped→ rejected    ─held→ fault    ─else→ machine ─panic→ passed on; at the same index again: fault
//! ```
//!
//! A gate outlives executors, which take its lock once per entry.
//!
//! Promise: marks bind every entry beyond what a later report says was reached.
//! Not here: who sets marks ([`crate::cluster::skip`]).

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::cluster::skip::{CommandAt, MachineReport, Mark, Marks};
use crate::error::panic_text;
use crate::ids::LogIndex;
use crate::ports::state_machine::{ApplyContext, ApplyError, Response};
use crate::prefetch;

/// The body of a skipped command's rejection. Sessions store it, so it must never change.
const SKIPPED: &[u8] = b"an operator has skipped this command";
/// What is kept of a panic's message.
const MESSAGE_CHARS_MAX: usize = 400;

/// A panic of a state machine.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the state machine panicked in {method}: {message}")]
pub struct MachinePanic {
    /// The machine's method.
    pub method: &'static str,
    /// The first entry that was not applied.
    pub index: LogIndex,
    /// The command's position in that entry, if it was applying one.
    pub sub_index: Option<u32>,
    /// The start of its message, on one line.
    pub message: String,
}

impl MachinePanic {
    /// Where it happened, and its message.
    pub fn located(&self) -> String {
        match self.sub_index {
            Some(sub_index) => format!("entry {}, command {sub_index}: {self}", self.index),
            None => format!("before entry {}: {self}", self.index),
        }
    }
}

/// Why a gate stops its replica.
#[derive(Debug, thiserror::Error)]
pub enum GateFault {
    /// The machine has panicked twice at one index.
    #[error(transparent)]
    Panicked(Box<MachinePanic>),
    /// The command is held.
    #[error("it waits for the registry to decide whether the command is skipped")]
    Held,
}

/// The gate of one replica. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ApplyGate(Arc<Mutex<Notes>>);

#[derive(Debug, Default)]
struct Notes {
    marks: Marks,
    version: Option<u32>,
    /// The highest entry that was begun, and how many executors have begun it and not failed.
    begun: Option<(LogIndex, u64)>,
    /// Where the replica has stopped, and the marks of that entry at the time.
    stop: Option<(CommandAt, Marks)>,
    panic: Option<Box<MachinePanic>>,
    is_panic_new: bool,
}

impl Notes {
    fn marks_of(&self, index: LogIndex) -> Marks {
        if self.marks.is_empty() {
            return Marks::new();
        }
        self.marks.range((index, 0)..=(index, u32::MAX)).map(|(at, mark)| (*at, *mark)).collect()
    }

    fn reached(&self) -> Option<LogIndex> {
        self.begun.map(|(index, executors)| if executors > 0 { index } else { index.prev() })
    }

    fn fail(&mut self, index: LogIndex) {
        if let Some((_, executors)) = self.begun.as_mut().filter(|(begun, _)| *begun == index) {
            *executors = executors.saturating_sub(1);
        }
    }
}

impl ApplyGate {
    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the marks.
    pub fn set_marks(&self, marks: Marks) {
        self.notes().marks = marks;
    }

    /// How far the replica's machines have come.
    pub fn report(&self) -> MachineReport {
        let notes = self.notes();
        let stopped_at = notes.stop.as_ref().map(|(at, _)| *at);
        MachineReport {
            version: notes.version,
            reached: notes.reached(),
            stopped_at,
            ..Default::default()
        }
    }

    /// The last panic, until the replica gets past its index.
    pub fn panic_ahead(&self) -> Option<MachinePanic> {
        let notes = self.notes();
        notes.panic.as_deref().filter(|panic| notes.reached() < Some(panic.index)).cloned()
    }

    /// The last panic that was passed on, once.
    pub fn take_new_panic(&self) -> Option<MachinePanic> {
        let mut notes = self.notes();
        std::mem::take(&mut notes.is_panic_new).then(|| notes.panic.as_deref().cloned())?
    }

    /// Forgets the replica's stop if there has been a decision about its entry since; returns whether there has.
    pub fn reopen(&self) -> bool {
        let mut notes = self.notes();
        let is_decided = notes.stop.as_ref().is_some_and(|((index, _), before)| {
            let now = notes.marks_of(*index);
            now != *before && now.values().all(|mark| *mark == Mark::Skipped)
        });
        if is_decided {
            (notes.stop, notes.panic) = (None, None);
        }
        is_decided
    }

    /// Forgets where the replica has stopped: the cause was damage, which is repaired.
    pub fn forget_stop(&self) {
        let mut notes = self.notes();
        (notes.stop, notes.panic) = (None, None);
    }

    pub(super) fn set_version(&self, version: u32) {
        self.notes().version = Some(version);
    }

    /// An executor begins an entry, or has opened a state that ends with it. Returns the entry's marks.
    pub(super) fn begin(&self, index: LogIndex) -> Marks {
        let mut notes = self.notes();
        match &mut notes.begun {
            Some((begun, executors)) if *begun >= index => *executors += u64::from(*begun == index),
            begun => *begun = Some((index, 1)),
        }
        notes.marks_of(index)
    }

    /// Calls a machine's `method`, other than `apply`, after the entry `applied`.
    pub(super) fn call<T>(
        &self,
        method: &'static str,
        applied: LogIndex,
        call: impl FnOnce() -> T,
    ) -> Result<T, GateFault> {
        catch_unwind(AssertUnwindSafe(call))
            .map_err(|panic| self.panicked(method, applied.next(), None, panic))
    }

    /// Returns only for a second panic at one index. The first unwinds further, so that the replica is rebuilt.
    #[cold]
    fn panicked(
        &self,
        method: &'static str,
        index: LogIndex,
        sub_index: Option<u32>,
        payload: Box<dyn Any + Send>,
    ) -> GateFault {
        let text = panic_text(&*payload);
        let message = format!("{text:.MESSAGE_CHARS_MAX$}").replace(char::is_control, " ");
        let panic = Box::new(MachinePanic { method, index, sub_index, message });
        let mut notes = self.notes();
        let before = notes.panic.replace(panic.clone());
        if before.is_some_and(|before| (before.method, before.index) == (method, index)) {
            return GateFault::Panicked(panic);
        }
        notes.is_panic_new = true;
        if sub_index.is_some() {
            notes.fail(index);
        }
        drop(notes);
        resume_unwind(payload)
    }
}

/// One executor's side of a gate.
#[derive(Default)]
pub(super) struct GateCursor {
    pub gate: ApplyGate,
    /// The entry that was begun last, and its marks.
    entry: (LogIndex, Marks),
}

impl GateCursor {
    pub fn prefetch(&self) {
        prefetch::shared(&self.gate.0);
    }

    /// Calls `apply`, unless the command is marked.
    #[inline]
    pub fn apply(
        &mut self,
        context: &ApplyContext,
        apply: impl FnOnce() -> Result<Option<Response>, ApplyError>,
    ) -> Result<Result<Option<Response>, ApplyError>, GateFault> {
        let (index, sub_index) = (context.index, context.sub_index);
        if self.entry.0 != index {
            self.entry = (index, self.gate.begin(index));
        }
        let applied = match self.entry.1.get(&(index, sub_index)) {
            None => catch_unwind(AssertUnwindSafe(apply))
                .map_err(|panic| self.gate.panicked("apply", index, Some(sub_index), panic)),
            Some(Mark::Skipped) => Ok(Ok(Some(Response::Rejected(Bytes::from_static(SKIPPED))))),
            Some(Mark::Held(_)) => Err(GateFault::Held),
        };
        applied.inspect_err(|_| self.stop(context))
    }

    /// The command faults the replica.
    #[cold]
    pub fn stop(&self, context: &ApplyContext) {
        let mut notes = self.gate.notes();
        notes.fail(context.index);
        notes.stop = Some(((context.index, context.sub_index), self.entry.1.clone()));
    }
}
