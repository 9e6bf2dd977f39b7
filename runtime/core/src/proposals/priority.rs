//! Priority: whose proposals go first, and the lines in which they wait (BP-8).
//!
//! ```text
//! high   [ ]─┐
//! normal [ ]─┼─ the highest first; one that was passed over 15 times before → next batch
//! low    [ ]─┘
//! ```
//!
//! Promise: order within a priority is kept. Of 17 batches at least one is of each priority that has units waiting.
//! Not here: when a batch is due (`propose_batcher`).

use std::time::Duration;

use crate::proposals::adaptive_linger::AdaptiveLinger;
use crate::proposals::batch::Unit;
use crate::proposals::chunked_queue::ChunkedQueue;
use crate::time::Moment;

/// Batches of higher priorities that may go first while a unit waits.
const PASSED_OVER_MAX: u32 = 15;
/// How long after an urgent unit bulk work leaves room for the next one.
const URGENT_FOR: Duration = Duration::from_secs(1);

/// Whose proposals go first where several wait for the same group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Priority {
    /// Goes first, and never waits for company.
    High,
    /// The default.
    #[default]
    Normal,
    /// Goes last, and a batch at a time while others are active: for bulk work.
    Low,
}

impl Priority {
    /// Every priority, the highest first.
    pub const ALL: [Self; 3] = [Self::High, Self::Normal, Self::Low];
}

/// A unit that waits to be proposed.
#[derive(Debug)]
pub(crate) struct Queued<W> {
    pub(crate) unit: Unit,
    pub(crate) encoded_bytes: usize,
    pub(crate) pushed: Moment,
    pub(crate) deadline: Option<Moment>,
    pub(crate) waiter: W,
}

impl<W> Queued<W> {
    pub(crate) fn is_expired(&self, now: Moment) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }
}

/// The units of one priority.
#[derive(Debug)]
pub(crate) struct Line<W> {
    units: ChunkedQueue<Queued<W>>,
    /// Commands that wait.
    pub(crate) commands: usize,
    /// Their encoded bytes.
    pub(crate) bytes: usize,
    /// What the line's own commands say of a wait.
    pub(crate) linger: AdaptiveLinger,
    /// Batches of higher priorities since one of this line was cut.
    passed_over: u32,
}

impl<W> Default for Line<W> {
    fn default() -> Self {
        Self {
            units: ChunkedQueue::new(),
            commands: 0,
            bytes: 0,
            linger: AdaptiveLinger::default(),
            passed_over: 0,
        }
    }
}

impl<W> Line<W> {
    pub(crate) fn prefetch(&self) {
        self.units.prefetch();
    }

    pub(crate) fn len(&self) -> usize {
        self.units.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.units.is_empty()
    }

    pub(crate) fn front(&self) -> Option<&Queued<W>> {
        self.units.front()
    }

    pub(crate) fn push(&mut self, queued: Queued<W>) {
        self.commands += queued.unit.commands.len();
        self.bytes += queued.encoded_bytes;
        self.units.push_back(queued);
    }

    pub(crate) fn pop(&mut self) -> Option<Queued<W>> {
        let queued = self.units.pop_front()?;
        self.commands -= queued.unit.commands.len();
        self.bytes -= queued.encoded_bytes;
        Some(queued)
    }

    /// Takes every expired unit out.
    pub(crate) fn take_expired(&mut self, now: Moment) -> Vec<Queued<W>> {
        self.take_if(|queued| queued.is_expired(now))
    }

    /// Takes out some units; the others keep their order.
    pub(crate) fn take_if(&mut self, is_taken: impl Fn(&Queued<W>) -> bool) -> Vec<Queued<W>> {
        let mut taken = Vec::new();
        for _ in 0..self.len() {
            match self.pop() {
                Some(queued) if is_taken(&queued) => taken.push(queued),
                Some(queued) => self.push(queued),
                None => {}
            }
        }
        taken
    }

    /// The earliest deadline of those that wait.
    pub(crate) fn earliest_deadline(&self) -> Option<Moment> {
        self.units.iter().filter_map(|queued| queued.deadline).min()
    }

    /// Whether its turn has come, whatever else waits.
    pub(crate) fn was_passed_over(&self) -> bool {
        self.passed_over >= PASSED_OVER_MAX
    }
}

/// The lines of all priorities.
#[derive(Debug)]
pub(crate) struct Lines<W> {
    lines: [Line<W>; Priority::ALL.len()],
    urgent_until: Moment,
}

impl<W> Default for Lines<W> {
    fn default() -> Self {
        Self { lines: Default::default(), urgent_until: Moment::START }
    }
}

impl<W> Lines<W> {
    pub(crate) fn of(&self, priority: Priority) -> &Line<W> {
        &self.lines[priority as usize]
    }

    pub(crate) fn of_mut(&mut self, priority: Priority) -> &mut Line<W> {
        &mut self.lines[priority as usize]
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Line<W>> {
        self.lines.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Line<W>> {
        self.lines.iter_mut()
    }

    pub(crate) fn push(&mut self, priority: Priority, queued: Queued<W>) {
        if priority != Priority::Low {
            self.urgent_until = queued.pushed.after(URGENT_FOR);
        }
        let line = self.of_mut(priority);
        line.linger.on_push(queued.pushed, queued.unit.commands.len());
        line.push(queued);
    }

    /// Until when low priority has to leave room for others.
    pub(crate) fn urgent_until(&self) -> Moment {
        self.urgent_until
    }

    /// Commands ahead of a new one of this priority, in batches of up to `batch`: of higher priorities no more than may
    /// pass it over.
    pub(crate) fn ahead_of(&self, priority: Priority, batch: usize) -> usize {
        let (above, own) = (&self.lines[..priority as usize], self.of(priority).commands);
        let passing = (own / batch + 1) * PASSED_OVER_MAX as usize * batch;
        own + above.iter().map(|line| line.commands).sum::<usize>().min(passing)
    }

    /// The priorities in the order in which their lines may cut a batch.
    pub(crate) fn order(&self) -> impl Iterator<Item = Priority> {
        let was_passed_over = |priority: &Priority| self.of(*priority).was_passed_over();
        Priority::ALL.into_iter().filter(was_passed_over).chain(Priority::ALL)
    }

    /// A batch of this priority was cut.
    pub(crate) fn on_cut(&mut self, priority: Priority) {
        let (first, passed) = self.lines[priority as usize..].split_first_mut().expect("a line");
        first.passed_over = 0;
        passed.iter_mut().filter(|line| !line.is_empty()).for_each(|line| line.passed_over += 1);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::proposals::batch_config::BatchConfig;
    use crate::proposals::propose_batcher::ProposeBatcher;

    fn at(millis: u64) -> Moment {
        Moment::new(Duration::from_millis(millis))
    }

    /// Whose waiters are the units' priorities.
    struct Fixture(ProposeBatcher<Priority>);

    impl Fixture {
        fn new(config: BatchConfig) -> Self {
            Self(ProposeBatcher::new(config).expect("valid"))
        }

        fn push(&mut self, now: Moment, priority: Priority) {
            let unit = Unit { atomic: false, commands: vec![Bytes::from_static(b"x")] };
            self.0.push_with(priority, now, unit, None, priority).expect("room");
        }

        /// The next batch's priority and its units.
        fn cut(&mut self, now: Moment) -> Option<(Priority, usize)> {
            let waiters = self.0.poll(now, 1)?.waiters;
            assert!(waiters.iter().all(|waiter| waiter.0 == waiters[0].0), "{waiters:?}");
            Some((waiters[0].0, waiters.len()))
        }
    }

    #[test]
    fn the_highest_goes_first_and_waits_for_nobody() {
        let mut fixture = Fixture::new(BatchConfig::default());
        fixture.push(at(0), Priority::Normal);
        assert_eq!(fixture.cut(at(0)), Some((Priority::Normal, 1)));
        for priority in [Priority::Low, Priority::Low, Priority::Normal, Priority::High] {
            fixture.push(at(0), priority);
        }
        assert_eq!(fixture.cut(at(0)), Some((Priority::High, 1)));
        assert_eq!(fixture.cut(at(0)), None, "the others wait for company");
        assert_eq!(fixture.cut(at(1)), Some((Priority::Normal, 1)));
        assert_eq!(fixture.cut(at(1)), Some((Priority::Low, 2)));
    }

    /// Goal: a command that waits alone has its turn in a congested group, where only full batches are cut. Method: one
    /// batch is decided every 2 s, and from turn 10 on three are in flight, so that each takes 6 s of a deadline of 10.
    #[test]
    fn a_single_unit_is_not_passed_over_for_ever_either() {
        let mut fixture = Fixture::new(BatchConfig { commands_max: 2, ..BatchConfig::default() });
        let mut cut_in = |turn: u64| {
            let now = at(2_000 * turn);
            if turn > 0 {
                fixture.0.on_decided(now);
            }
            if turn == 15 {
                fixture.push(now, Priority::Low);
            }
            let deadline = Some(now.after(Duration::from_secs(10)));
            let cut = |_| {
                let unit = Unit { atomic: false, commands: vec![Bytes::new(); 2] };
                let normal = Priority::Normal;
                fixture.0.push_with(normal, now, unit, deadline, normal).expect("in time");
                fixture.cut(now).expect("there is credit").0
            };
            (0..if turn == 10 { 3 } else { 1 }).map(cut).any(|priority| priority == Priority::Low)
        };
        assert_eq!((0..60).find(|turn| cut_in(*turn)), Some(15 + 15));
    }

    /// Goal: low priority still gets 5 % (BP-8). Method: the others never run dry.
    #[test]
    fn nobody_is_passed_over_for_ever() {
        let mut fixture = Fixture::new(BatchConfig { commands_max: 1, ..BatchConfig::default() });
        let mut cuts = [0; Priority::ALL.len()];
        for millis in 0..1_700 {
            for priority in Priority::ALL {
                fixture.push(at(millis), priority);
            }
            let (priority, _) = fixture.cut(at(millis)).expect("all of them wait");
            cuts[priority as usize] += 1;
            fixture.0.on_decided(at(millis));
        }
        assert!(cuts[1] >= 100 && cuts[2] >= 100, "{cuts:?}");
        assert!(cuts[0] >= 1_400, "{cuts:?}");
    }

    #[test]
    fn bulk_work_leaves_room_while_others_are_active() {
        let mut fixture = Fixture::new(BatchConfig { commands_max: 1, ..BatchConfig::default() });
        fixture.push(at(0), Priority::High);
        assert_eq!(fixture.cut(at(0)), Some((Priority::High, 1)));
        (0..10).for_each(|_| fixture.push(at(0), Priority::Low));
        assert_eq!(fixture.cut(at(0)), Some((Priority::Low, 1)));
        assert_eq!(fixture.cut(at(999)), None, "one is in flight");
        fixture.push(at(999), Priority::High);
        assert_eq!(fixture.cut(at(999)), Some((Priority::High, 1)));
        assert_eq!(fixture.cut(at(1_999)), Some((Priority::Low, 1)), "the others have gone");
        assert_eq!(fixture.cut(at(1_999)), Some((Priority::Low, 1)));
    }

    #[test]
    fn a_full_line_of_bulk_work_refuses_nobody_else() {
        let mut fixture = Fixture::new(BatchConfig::tiny());
        (0..8).for_each(|_| fixture.push(at(0), Priority::Low));
        let unit = || Unit { atomic: false, commands: vec![Bytes::new()] };
        let low = fixture.0.push_with(Priority::Low, at(0), unit(), None, Priority::Low);
        assert!(low.is_err());
        (0..8).for_each(|_| fixture.push(at(0), Priority::Normal));
        fixture.push(at(0), Priority::High);
        assert_eq!(fixture.0.stats().pending_commands, 17);
    }
}
