//! Propose batcher: many callers' units, one entry.
//!
//! ```text
//! push ─unit→ [queue] ─poll→ Cut (one entry, its waiters) ─propose→ … ─on_decided→
//!                └─deadline→ expire ─→ waiters, never proposed
//! ```
//!
//! A batch is cut when it is full by count or by bytes, when its oldest unit has lingered long
//! enough, or at once if nothing is in flight (BP-1, BP-5): a lone client never waits for company,
//! and under load batches form by themselves while an earlier one is being replicated. A group that takes
//! many commands waits for more of them, whatever is in flight (`adaptive_linger`, BP-6). Up to
//! `in_flight_max` batches are pipelined (BP-11).
//!
//! A batch has units of one priority: the highest that is due, but none is passed over for ever (BP-8). Low priority
//! leaves room while others are active: one batch of it is in flight, so that little is ahead of an urgent unit.
//!
//! Under overload no more is queued than is expected to be decided in time (`admission`); commands of higher priorities
//! that come later are not foreseen. The linger then cuts no more than the batch behind the one being decided: there is
//! company for all, and small batches would only cost the others time.
//!
//! Promise: every waiter that was pushed comes back exactly once: refused by `push`, within a
//! `Cut`, from `expire`, or from `fail_all` and `stop` (BP-9). A unit whose deadline has passed is
//! never cut (BP-10). A unit is never split over two entries, and never larger than an entry (BP-16).
//!
//! Cost: constant per unit. Each unit's own deadline is checked when it is cut; the whole queue is
//! scanned for late ones only when its earliest deadline has passed, and then at most once per
//! [`SWEEP_INTERVAL`], which is how late a queued waiter may be notified of its deadline.
//!
//! Not here: the outcome of what was cut (the replica's pending map); whose turn it is (`priority`).

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use crate::limits::{BATCH_COMMANDS_MAX, COMMAND_BYTES_MAX, ENTRY_BYTES_MAX};
use crate::prefetch;
use crate::proposals::admission::{Admission, Oldest};
use crate::proposals::batch::{self, BATCH_OVERHEAD_BYTES_MAX, Unit};
use crate::proposals::batch_config::{BatchConfig, BatchConfigError};
use crate::proposals::priority::{Line, Lines, Priority, Queued};
use crate::proposals::stamp::{self, STAMP_BYTES_MAX, Stamp};
use crate::time::Moment;

/// Least time between two scans of the queue for expired units.
pub const SWEEP_INTERVAL: Duration = Duration::from_millis(1);

/// Largest encoded unit that leaves room for its stamp.
pub const STAMPED_UNIT_BYTES_MAX: usize =
    ENTRY_BYTES_MAX - BATCH_OVERHEAD_BYTES_MAX - STAMP_BYTES_MAX;

/// Queues units and cuts them into batches. `W` is what the caller waits with: a channel, an id.
#[derive(Debug)]
pub struct ProposeBatcher<W> {
    config: BatchConfig,
    lines: Lines<W>,
    /// The batches proposed and not decided, the earliest first.
    in_flight: VecDeque<Priority>,
    /// Expired, found while cutting; `expire` hands them back.
    expired: Vec<W>,
    /// What the batches in flight say of how long the next one will take.
    admission: Admission,
    /// No queued unit expires before this.
    earliest_deadline: Option<Moment>,
    /// The next scan for expired units is not before this.
    sweep_not_before: Moment,
    /// The time of the last batch, so that it never falls.
    time_ms: u64,
    version: u8,
    stopped: bool,
    stats: BatcherStats,
}

/// One batch, ready to be proposed as one entry.
#[derive(Debug)]
pub struct Cut<W> {
    /// The encoded batch: the entry's data.
    pub batch: Bytes,
    /// Commands in the batch.
    pub commands: usize,
    /// The waiters, in the batch's order, and how many of its commands are theirs.
    pub waiters: Vec<(W, usize)>,
    /// Why the batch was cut now.
    pub reason: FlushReason,
    /// When its oldest unit was pushed.
    pub oldest: Moment,
    /// How long its oldest unit had waited.
    pub waited: Duration,
}

/// Why a batch was cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FlushReason {
    /// As many commands as a batch may have were waiting.
    Count,
    /// As many bytes as a batch may have were waiting.
    Bytes,
    /// The oldest unit had waited for the linger.
    Linger,
    /// Nothing was in flight.
    Idle,
    /// Batching is off.
    Off,
}

impl FlushReason {
    /// Every reason, in the order of [`BatcherStats::cut_batches`].
    pub const ALL: [Self; 5] = [Self::Count, Self::Bytes, Self::Linger, Self::Idle, Self::Off];

    /// Its name in metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Count => "count",
            Self::Bytes => "bytes",
            Self::Linger => "linger",
            Self::Idle => "idle",
            Self::Off => "off",
        }
    }
}

/// A unit that was not queued, with its waiter.
#[derive(Debug, PartialEq, Eq)]
pub struct Refused<W> {
    /// The waiter that was pushed.
    pub waiter: W,
    /// Why.
    pub reason: RefuseReason,
}

/// Why a unit was not queued. None of these was proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RefuseReason {
    /// No command, or more than an entry holds. Retrying cannot help.
    #[error("a unit of {commands} commands; 1 to {BATCH_COMMANDS_MAX} are allowed")]
    Length {
        /// Commands in the unit.
        commands: usize,
    },
    /// A command, or the unit as a whole, is too large. Retrying cannot help.
    #[error("{bytes} bytes; at most {max} are allowed")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The limit that it breaks.
        max: usize,
    },
    /// The queue holds as many commands as it may. Retry after a pause.
    #[error("the propose queue is full: {max} commands")]
    QueueCommandsFull {
        /// The limit.
        max: usize,
    },
    /// The queue holds as many bytes as it may. Retry after a pause.
    #[error("the propose queue is full: {max} bytes")]
    QueueBytesFull {
        /// The limit.
        max: usize,
    },
    /// What is ahead, in the queue and in flight, is expected to take more than half of the unit's
    /// deadline. Retry after a pause.
    #[error("{ahead} commands are ahead, too many for the deadline")]
    Congested {
        /// Commands queued and in flight.
        ahead: usize,
    },
    /// The deadline had passed already.
    #[error("the deadline had passed before the unit was queued")]
    Expired,
    /// The batcher was stopped.
    #[error("the batcher is stopped")]
    Stopped,
}

/// What a batcher has done and what waits in it. Counters only grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BatcherStats {
    /// Units waiting.
    pub pending_units: usize,
    /// Commands waiting.
    pub pending_commands: usize,
    /// Encoded bytes waiting.
    pub pending_bytes: usize,
    /// Batches proposed and not decided.
    pub in_flight: usize,
    /// Units pushed, refused ones included.
    pub submitted_units: u64,
    /// Units refused by `push`.
    pub refused_units: u64,
    /// Units whose deadline passed while they waited.
    pub expired_units: u64,
    /// Units handed back by `fail_all` or `stop`.
    pub failed_units: u64,
    /// Units cut.
    pub cut_units: u64,
    /// Commands cut.
    pub cut_commands: u64,
    /// Bytes of the batches cut.
    pub cut_bytes: u64,
    /// Batches cut, by reason, in the order of [`FlushReason::ALL`].
    pub cut_batches: [u64; FlushReason::ALL.len()],
    /// Sum over all batches of how long the oldest unit had waited.
    pub waited: Duration,
}

impl<W> ProposeBatcher<W> {
    /// An empty batcher.
    ///
    /// # Errors
    /// A field of `config` is out of range.
    pub fn new(config: BatchConfig) -> Result<Self, BatchConfigError> {
        config.validate()?;
        Ok(Self {
            config,
            lines: Lines::default(),
            in_flight: VecDeque::new(),
            expired: Vec::new(),
            admission: Admission::default(),
            earliest_deadline: None,
            sweep_not_before: Moment::START,
            time_ms: 0,
            version: batch::BATCH_VERSION,
            stopped: false,
            stats: BatcherStats::default(),
        })
    }

    /// Replaces the configuration (BP-7). What is queued stays, under the new rules from the next
    /// `poll` on; a queue above a lowered bound takes nothing until it has drained below it.
    ///
    /// # Errors
    /// A field is out of range; the old configuration stays in force.
    pub fn reconfigure(&mut self, config: BatchConfig) -> Result<(), BatchConfigError> {
        config.validate()?;
        self.config = config;
        Ok(())
    }

    /// Asks the processor for the memory that the next inputs will need, beside the batcher itself.
    pub fn prefetch(&self) {
        prefetch::queue(&self.in_flight);
        self.admission.prefetch();
        self.lines.iter().for_each(Line::prefetch);
    }

    /// The configuration in force.
    pub fn config(&self) -> &BatchConfig {
        &self.config
    }

    /// A copy of the metrics.
    pub fn stats(&self) -> BatcherStats {
        let mut stats = BatcherStats { in_flight: self.in_flight.len(), ..self.stats };
        for line in self.lines.iter() {
            stats.pending_units += line.len();
            stats.pending_commands += line.commands;
            stats.pending_bytes += line.bytes;
        }
        stats
    }

    /// Queues a unit of normal priority, as [`ProposeBatcher::push_with`] does.
    ///
    /// # Errors
    /// As there.
    pub fn push(
        &mut self,
        now: Moment,
        unit: Unit,
        deadline: Option<Moment>,
        waiter: W,
    ) -> Result<(), Refused<W>> {
        self.push_with(Priority::Normal, now, unit, deadline, waiter)
    }

    /// Queues a unit; its deadline counts from now on. Call `poll` afterwards.
    ///
    /// What waits with a lower priority counts for nothing here. Where nothing else waits, any unit that fits an entry
    /// is taken, even one above the queue's bounds: else it could never be proposed.
    ///
    /// # Errors
    /// The unit was not queued; the waiter comes back with the reason.
    pub fn push_with(
        &mut self,
        priority: Priority,
        now: Moment,
        unit: Unit,
        deadline: Option<Moment>,
        waiter: W,
    ) -> Result<(), Refused<W>> {
        self.stats.submitted_units += 1;
        let encoded_bytes = match self.admit(priority, now, &unit, deadline) {
            Ok(encoded_bytes) => encoded_bytes,
            Err(reason) => {
                self.stats.refused_units += 1;
                return Err(Refused { waiter, reason });
            }
        };
        self.earliest_deadline = earlier(self.earliest_deadline, deadline);
        self.lines.push(priority, Queued { unit, encoded_bytes, pushed: now, deadline, waiter });
        Ok(())
    }

    /// Cuts the next batch if one is due; call until it returns `None`. The batch counts as in
    /// flight until `on_decided`. `time_ms` is the wall clock, raised to the previous batch's time if
    /// it is below.
    pub fn poll(&mut self, now: Moment, time_ms: u64) -> Option<Cut<W>> {
        self.poll_stamped(now, time_ms, |_| None)
    }

    /// As [`Self::poll`], with the stamp that each waiter has. Such a unit has at most [`STAMPED_UNIT_BYTES_MAX`].
    pub fn poll_stamped(
        &mut self,
        now: Moment,
        time_ms: u64,
        stamp_of: impl Fn(&W) -> Option<&Stamp>,
    ) -> Option<Cut<W>> {
        Priority::ALL.into_iter().for_each(|priority| self.drop_expired_front(priority, now));
        let (priority, reason) = self.next(now)?;
        let line = self.lines.of(priority);
        let Queued { pushed, deadline, .. } = *line.front()?;
        let (queued, wait) = (line.commands, self.adaptive_linger(priority, now));
        self.lines.of_mut(priority).linger.on_cut(now, queued, wait);
        let (units, waiters) = self.take(priority, now, reason, &stamp_of);
        self.lines.on_cut(priority);
        self.in_flight.push_back(priority);
        self.time_ms = self.time_ms.max(time_ms);
        let stamps = || waiters.iter().map(|(waiter, _)| stamp_of(waiter));
        let (version, stamps) = match stamps().any(|stamp| stamp.is_some()) {
            true => (batch::BATCH_VERSION_STAMPS, stamp::encode(stamps())),
            false => (self.version, Vec::new()),
        };
        let batch = batch::encode_as(version, self.time_ms, units.iter(), &stamps);
        let waited = now.since(pushed);
        let commands = waiters.iter().map(|(_, commands)| commands).sum();
        self.admission.on_cut(now, commands, Oldest { pushed, deadline });
        self.record_cut(&batch, commands, waiters.len(), reason, waited);
        Some(Cut { batch, commands, waiters, reason, oldest: pushed, waited })
    }

    /// When to call `poll` and `expire` next if nothing else happens; `None` if only a push or
    /// `on_decided` can change anything. Never before `now`.
    pub fn next_wake(&self, now: Moment) -> Option<Moment> {
        if !self.expired.is_empty() {
            return Some(now);
        }
        let sweep = self.earliest_deadline.map(|deadline| deadline.max(self.sweep_not_before));
        let flushes = Priority::ALL.into_iter().filter_map(|priority| {
            let oldest = self.lines.of(priority).front()?.pushed;
            match self.due(priority, now) {
                Some(_) => Some(now),
                None if self.ignores_linger(priority) => {
                    self.credit_from(priority).filter(|at| *at > now)
                }
                None => {
                    let lingered = oldest.after(self.linger(priority, now));
                    self.credit_from(priority).map(|from| from.max(lingered))
                }
            }
        });
        earlier(sweep, flushes.min()).map(|wake| wake.max(now))
    }

    /// One batch that was cut has come to an end, whichever; usually the earliest.
    ///
    /// # Panics
    /// If none was in flight.
    pub fn on_decided(&mut self, now: Moment) {
        self.in_flight.pop_front().expect("a decided batch was in flight");
        self.admission.on_decided(now);
    }

    /// Hands back the waiters whose deadline has passed, oldest first within a priority. Their units are never cut.
    pub fn expire(&mut self, now: Moment) -> Vec<W> {
        let passed = self.earliest_deadline.is_some_and(|deadline| deadline <= now);
        if passed && self.sweep_not_before <= now {
            self.sweep(now);
        }
        std::mem::take(&mut self.expired)
    }

    /// Takes what is queued, for another batcher to cut: the next unit with its waiter, unless it has expired.
    pub fn pass_on(&mut self, now: Moment) -> Option<(Unit, W)> {
        let next = Priority::ALL.into_iter().find_map(|priority| {
            self.drop_expired_front(priority, now);
            self.lines.of_mut(priority).pop()
        });
        let Queued { unit, waiter, .. } = next?;
        self.forget_deadlines();
        self.stats.cut_units += 1;
        self.stats.cut_commands += unit.commands.len() as u64;
        Some((unit, waiter))
    }

    /// Hands back some of the queued waiters; the others keep their order.
    pub fn fail_if(&mut self, fails: impl Fn(&W) -> bool) -> Vec<W> {
        let failed = self.lines.iter_mut().flat_map(|line| line.take_if(|it| fails(&it.waiter)));
        let waiters: Vec<W> = failed.map(|queued| queued.waiter).collect();
        self.stats.failed_units += waiters.len() as u64;
        self.forget_deadlines();
        waiters
    }

    /// Hands back every waiter that is queued, the expired included: leadership was lost, say. What
    /// was cut is not affected; new units are welcome.
    pub fn fail_all(&mut self) -> Vec<W> {
        let mut waiters = std::mem::take(&mut self.expired);
        for line in self.lines.iter_mut() {
            self.stats.failed_units += line.len() as u64;
            waiters.extend(std::iter::from_fn(|| line.pop()).map(|queued| queued.waiter));
        }
        self.earliest_deadline = None;
        waiters
    }

    /// As `fail_all`, and refuses every unit from now on.
    pub fn stop(&mut self) -> Vec<W> {
        self.stopped = true;
        self.fail_all()
    }

    /// Raises the time below which no batch is stamped: a new leader starts from the latest time in
    /// its log.
    pub fn raise_time(&mut self, time_ms: u64) {
        self.time_ms = self.time_ms.max(time_ms);
    }

    /// From now on batches have the version that brings long keys. Every replica must be able to read it.
    pub fn allow_long_keys(&mut self) {
        self.version = batch::BATCH_VERSION_LONG_KEYS;
    }

    /// The unit's encoded size if it may be queued.
    fn admit(
        &self,
        priority: Priority,
        now: Moment,
        unit: &Unit,
        deadline: Option<Moment>,
    ) -> Result<usize, RefuseReason> {
        let commands = unit.commands.len();
        if self.stopped {
            return Err(RefuseReason::Stopped);
        }
        let encoded_bytes = encoded_bytes_within_limits(unit)?;
        if deadline.is_some_and(|deadline| deadline <= now) {
            return Err(RefuseReason::Expired);
        }
        let queued = self.lines.ahead_of(priority, self.config.commands_max);
        if !self.admission.admits(now, deadline, queued) {
            return Err(RefuseReason::Congested { ahead: self.admission.ahead(queued) });
        }
        let counted = || self.lines.iter().take(priority as usize + 1);
        let queued: usize = counted().map(|line| line.commands).sum();
        if queued == 0 {
            return Ok(encoded_bytes);
        }
        let (commands_max, bytes_max) =
            (self.config.queue_commands_max, self.config.queue_bytes_max);
        if queued + commands > commands_max {
            return Err(RefuseReason::QueueCommandsFull { max: commands_max });
        }
        if counted().map(|line| line.bytes).sum::<usize>() + encoded_bytes > bytes_max {
            return Err(RefuseReason::QueueBytesFull { max: bytes_max });
        }
        Ok(encoded_bytes)
    }

    /// Whether a batch of this priority may go into flight now.
    fn has_credit(&self, priority: Priority, now: Moment) -> bool {
        self.credit_from(priority).is_some_and(|from| from <= now)
    }

    /// From when on a batch of this priority may go into flight; `None` if not before another one is decided.
    fn credit_from(&self, priority: Priority) -> Option<Moment> {
        if self.in_flight.len() >= self.config.in_flight_max {
            return None;
        }
        let leaves_room = priority == Priority::Low
            && self.in_flight.contains(&Priority::Low)
            && !self.lines.of(priority).was_passed_over();
        Some(if leaves_room { self.lines.urgent_until() } else { Moment::START })
    }

    /// Whether what is under way keeps the group busy for long: no batch is cut because it lingered.
    fn ignores_linger(&self, priority: Priority) -> bool {
        let has_to_wait = priority != Priority::High && !self.lines.of(priority).was_passed_over();
        has_to_wait && self.admission.is_congested() && self.in_flight.len() > 1
    }

    /// How long a unit waits for others.
    fn linger(&self, priority: Priority, now: Moment) -> Duration {
        if self.in_flight.is_empty() || priority == Priority::High {
            return self.adaptive_linger(priority, now);
        }
        let line = self.lines.of(priority);
        line.linger.behind_another(self.config.linger, line.commands)
    }

    fn adaptive_linger(&self, priority: Priority, now: Moment) -> Duration {
        if priority == Priority::High {
            return Duration::ZERO;
        }
        let line = self.lines.of(priority);
        line.linger.get(now, self.config.linger, line.commands)
    }

    /// The priority of the next batch, and why it is due now.
    fn next(&self, now: Moment) -> Option<(Priority, FlushReason)> {
        self.lines.order().find_map(|priority| Some((priority, self.due(priority, now)?)))
    }

    /// Why a batch of this priority is due now, if it is.
    fn due(&self, priority: Priority, now: Moment) -> Option<FlushReason> {
        let line = self.lines.of(priority);
        let oldest = line.front()?.pushed;
        if !self.has_credit(priority, now) {
            return None;
        }
        if !self.config.enabled {
            return Some(FlushReason::Off);
        }
        if line.commands >= self.config.commands_max {
            return Some(FlushReason::Count);
        }
        if line.bytes >= self.config.bytes_max {
            return Some(FlushReason::Bytes);
        }
        let linger = self.linger(priority, now);
        if linger.is_zero() && self.in_flight.is_empty() {
            return Some(FlushReason::Idle);
        }
        let lingered = now.since(oldest) >= linger;
        (lingered && !self.ignores_linger(priority)).then_some(FlushReason::Linger)
    }

    /// Takes units of one priority for one batch, with their waiters: the first, and more while they fit.
    fn take(
        &mut self,
        priority: Priority,
        now: Moment,
        reason: FlushReason,
        stamp_of: impl Fn(&W) -> Option<&Stamp>,
    ) -> (Vec<Unit>, Vec<(W, usize)>) {
        let units_max = if reason == FlushReason::Off { 1 } else { usize::MAX };
        let room = self.lines.of(priority).len().min(self.config.commands_max).min(units_max);
        let (mut units, mut waiters) = (Vec::with_capacity(room), Vec::with_capacity(room));
        let (mut commands, mut bytes, mut framing) = (0, 0, BATCH_OVERHEAD_BYTES_MAX);
        while let Some(next) = self.lines.of(priority).front() {
            commands += next.unit.commands.len();
            bytes += next.encoded_bytes;
            framing += stamp::encoded_len_max(stamp_of(&next.waiter));
            let fits = commands <= self.config.commands_max
                && bytes <= self.config.bytes_max
                && bytes + framing <= ENTRY_BYTES_MAX;
            if !units.is_empty() && !fits || units.len() == units_max {
                break;
            }
            let Queued { unit, waiter, .. } =
                self.lines.of_mut(priority).pop().expect("it was just seen");
            waiters.push((waiter, unit.commands.len()));
            units.push(unit);
            self.drop_expired_front(priority, now);
        }
        self.forget_deadlines();
        (units, waiters)
    }

    /// Moves expired units from a line's front aside, so that they cannot be cut.
    fn drop_expired_front(&mut self, priority: Priority, now: Moment) {
        let line = self.lines.of_mut(priority);
        while line.front().is_some_and(|queued| queued.is_expired(now)) {
            self.stats.expired_units += 1;
            self.expired.extend(line.pop().map(|queued| queued.waiter));
        }
    }

    /// Nobody is woken for units that have gone.
    fn forget_deadlines(&mut self) {
        if self.lines.iter().all(Line::is_empty) {
            self.earliest_deadline = None;
        }
    }

    /// Scans all lines for expired units and finds the earliest deadline of the others.
    fn sweep(&mut self, now: Moment) {
        self.sweep_not_before = now.after(SWEEP_INTERVAL);
        for line in self.lines.iter_mut() {
            let expired = line.take_expired(now);
            self.stats.expired_units += expired.len() as u64;
            self.expired.extend(expired.into_iter().map(|queued| queued.waiter));
        }
        self.earliest_deadline = self.lines.iter().filter_map(Line::earliest_deadline).min();
    }

    fn record_cut(
        &mut self,
        batch: &Bytes,
        commands: usize,
        units: usize,
        reason: FlushReason,
        waited: Duration,
    ) {
        debug_assert!(batch.len() <= ENTRY_BYTES_MAX, "{} bytes in one entry", batch.len());
        self.stats.cut_units += units as u64;
        self.stats.cut_commands += commands as u64;
        self.stats.cut_bytes += batch.len() as u64;
        self.stats.cut_batches[reason as usize] += 1;
        self.stats.waited += waited;
    }
}

/// The unit's encoded size, if an entry can hold it (BP-16).
///
/// # Errors
/// It has no command or too many, or a command or the whole is too large.
pub fn encoded_bytes_within_limits(unit: &Unit) -> Result<usize, RefuseReason> {
    let commands = unit.commands.len();
    if !(1..=BATCH_COMMANDS_MAX).contains(&commands) {
        return Err(RefuseReason::Length { commands });
    }
    if let Some(command) = unit.commands.iter().find(|c| c.len() > COMMAND_BYTES_MAX) {
        return Err(RefuseReason::TooLarge { bytes: command.len(), max: COMMAND_BYTES_MAX });
    }
    let bytes = unit.encoded_len();
    let max = ENTRY_BYTES_MAX - BATCH_OVERHEAD_BYTES_MAX;
    if bytes > max { Err(RefuseReason::TooLarge { bytes, max }) } else { Ok(bytes) }
}

/// The earlier of two moments, where `None` is never.
fn earlier(a: Option<Moment>, b: Option<Moment>) -> Option<Moment> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}

// A unit of one largest command always fits an entry.
const _: () = assert!(COMMAND_BYTES_MAX + 16 <= STAMPED_UNIT_BYTES_MAX);

#[cfg(test)]
mod tests;
