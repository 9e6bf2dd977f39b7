//! Tick: the node's one timer.
//!
//! ```text
//! timer → Tick ─TickGroup→ every awake group that needs this tick
//!           ├──HeartbeatInterval→ every link, at its own boundary
//!           └──pulse→ node heartbeats: which nodes are live ─(changed)→ also groups that need none, some per tick
//! ```
//!
//! A group that needs no tick sleeps, and is not checked until it says that it does: ten thousand idle groups cost
//! nothing.
//!
//! Promise: after a pause each group gets one tick, not one for every interval that was missed, and
//! gets the length of the gap (TK-8). Ticks are offered: a group that is too busy to take one is
//! counted and gets the next.
//!
//! Not here: what a tick means (core).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::time::Moment;

use crate::messages::tick::{HeartbeatInterval, RegisterGroup, RegisterLink, TickGroup};
use crate::runtime::clock::Clock;
use crate::runtime::guard::{DownGuard, killable};
use crate::runtime::mailbox::{ActorKind, Offer, messages, offer};
use crate::runtime::next_tick::{NextTick, Ticks};

messages!(Fire);

/// To itself: the timer fired.
struct Fire;

/// Idle groups, and as many busy ones, that one tick tells which nodes are live. Each may begin an election.
const TOLD_MAX: usize = 128;
/// Heartbeat intervals for which a group counts as busy after it fell asleep: more than it takes to find a node away.
const BUSY_HEARTBEATS: u32 = 30;

/// Gets the time at each tick, and whether a heartbeat interval ends. Returns whether the live nodes have changed.
pub type Pulse = dyn FnMut(Moment, bool) -> bool + Send;

/// A group's actor, and the ticks that it needs.
type Ticked = (Recipient<TickGroup>, Arc<NextTick>);

/// The actor.
pub struct Tick {
    interval: Duration,
    heartbeat_interval: Duration,
    clock: Arc<dyn Clock>,
    ticks: Arc<Ticks>,
    pulse: Box<Pulse>,
    awake: BTreeMap<GroupId, Ticked>,
    /// Each with the moment at which it fell asleep.
    asleep: BTreeMap<GroupId, (Ticked, Moment)>,
    /// Sleeping groups that may not know yet which nodes are live.
    to_tell: VecDeque<GroupId>,
    /// Busy groups that may not know yet which nodes are live. They do not wait behind thousands of idle ones.
    busy_to_tell: VecDeque<GroupId>,
    links: BTreeMap<NodeId, Recipient<HeartbeatInterval>>,
    due: Moment,
    heartbeat_due: Moment,
    last: Moment,
    /// When a group was awake at the end of a heartbeat interval.
    last_awake: Moment,
    _guard: DownGuard,
}

impl Tick {
    /// A timer of period `interval` that tells links every `heartbeat_interval`.
    ///
    /// # Panics
    /// If `interval` is zero or longer than `heartbeat_interval`.
    pub fn new(
        interval: Duration,
        heartbeat_interval: Duration,
        clock: Arc<dyn Clock>,
        ticks: Arc<Ticks>,
        pulse: Box<Pulse>,
        guard: DownGuard,
    ) -> Self {
        assert!(!interval.is_zero(), "a tick needs a period");
        assert!(interval <= heartbeat_interval, "{interval:?} > {heartbeat_interval:?}");
        let now = clock.now();
        Self {
            interval,
            heartbeat_interval,
            clock,
            ticks,
            pulse,
            awake: BTreeMap::new(),
            asleep: BTreeMap::new(),
            to_tell: VecDeque::new(),
            busy_to_tell: VecDeque::new(),
            links: BTreeMap::new(),
            due: now.after(interval),
            heartbeat_due: now.after(heartbeat_interval),
            last: now,
            last_awake: now,
            _guard: guard,
        }
    }

    fn arm(&self, ctx: &mut Context<Self>) {
        ctx.notify_later(Fire, self.due.since(self.clock.now()));
    }

    fn tick_groups(&mut self, now: Moment) {
        for group in self.ticks.take_woken() {
            self.awake.extend(self.asleep.remove(&group).map(|(ticked, _)| (group, ticked)));
        }
        let tick = self.ticks.next();
        let message = TickGroup { tick, now, gap: now.since(self.last) };
        self.awake.retain(|_, (to, next)| {
            if !next.take(tick) {
                return true;
            }
            let offered = offer(to, ActorKind::Group, message);
            if offered == Offer::Dropped {
                next.give_back(tick);
            }
            offered != Offer::Closed
        });
        for (group, ticked) in self.awake.extract_if(.., |_, (_, next)| next.falls_asleep()) {
            // The live nodes may have changed since it read them last, and it would never be notified of that.
            self.to_tell.push_back(group);
            self.asleep.insert(group, (ticked, now));
        }
        let queues = [&mut self.busy_to_tell, &mut self.to_tell];
        for group in queues.into_iter().flat_map(|queue| queue.drain(..TOLD_MAX.min(queue.len()))) {
            let awake = || self.awake.get(&group).filter(|(_, next)| next.waits(tick));
            let to = self.asleep.get(&group).map(|(ticked, _)| ticked).or_else(awake);
            let told = to.map(|(to, _)| offer(to, ActorKind::Group, message));
            if told == Some(Offer::Closed) {
                self.asleep.remove(&group);
            }
        }
    }

    /// All that sleep are to be notified; first those that have waited since the last time.
    fn tell_sleepers(&mut self) {
        let waiting: BTreeSet<_> = self.to_tell.iter().copied().collect();
        self.to_tell.extend(self.asleep.keys().filter(|group| !waiting.contains(group)));
    }

    /// Groups that are awake, or were a moment ago, are to be notified: callers may wait for them.
    fn tell_busy(&mut self, now: Moment) {
        let busy_for = BUSY_HEARTBEATS * self.heartbeat_interval;
        let recent = self.asleep.iter().filter(|(_, (_, since))| now.since(*since) < busy_for);
        self.busy_to_tell =
            recent.map(|(group, _)| group).chain(self.awake.keys()).copied().collect();
    }

    /// Heartbeats that groups made before they fell asleep still have to go.
    fn tell_links(&mut self, now: Moment) {
        if !self.awake.is_empty() {
            self.last_awake = now;
        }
        if now.since(self.last_awake) > 2 * self.heartbeat_interval {
            return;
        }
        let boundary = HeartbeatInterval { now };
        self.links.retain(|_, to| offer(to, ActorKind::PeerLink, boundary) != Offer::Closed);
    }
}

/// The first moment after `now` that is a whole number of `period`s after `due`: intervals that
/// were missed are skipped, and lateness does not add up.
fn next_due(due: Moment, period: Duration, now: Moment) -> Moment {
    let late = now.since(due);
    let into_period = Duration::from_nanos((late.as_nanos() % period.as_nanos()) as u64);
    due.after(late - into_period + period)
}

impl Actor for Tick {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.arm(ctx);
    }
}

killable!(Tick);

impl Handler<Fire> for Tick {
    type Result = ();

    fn handle(&mut self, _: Fire, ctx: &mut Self::Context) {
        let now = self.clock.now();
        if now >= self.due {
            metrics::histogram!("polyraft_tick_lateness_seconds").record(now.since(self.due));
            metrics::gauge!("polyraft_awake_groups").set(self.awake.len() as f64);
            let has_news = (self.pulse)(now, now >= self.heartbeat_due);
            if has_news {
                self.tell_sleepers();
            }
            self.tick_groups(now);
            if has_news {
                // They are notified from the next tick on: a group may be handling this one with the earlier news.
                self.tell_busy(now);
            }
            self.last = now;
            self.due = next_due(self.due, self.interval, now);
            // After the groups, so that the heartbeats which they have just made go out with it.
            if now >= self.heartbeat_due {
                self.tell_links(now);
                self.heartbeat_due = next_due(self.heartbeat_due, self.heartbeat_interval, now);
            }
        }
        self.arm(ctx);
    }
}

impl Handler<RegisterGroup> for Tick {
    type Result = ();

    fn handle(&mut self, message: RegisterGroup, _: &mut Self::Context) {
        message.next.wake();
        self.asleep.remove(&message.group);
        self.awake.insert(message.group, (message.to, message.next));
    }
}

impl Handler<RegisterLink> for Tick {
    type Result = ();

    fn handle(&mut self, message: RegisterLink, _: &mut Self::Context) {
        self.links.insert(message.peer, message.to);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

    use tokio::sync::mpsc::UnboundedReceiver;

    use super::*;
    use crate::runtime::guard::{Kill, KillMode};
    use crate::testing::{Probe, guard, paused};

    const INTERVAL: Duration = Duration::from_millis(100);

    /// A clock that the test moves, apart from the timers.
    #[derive(Default)]
    struct ManualClock(AtomicU64);

    impl Clock for ManualClock {
        fn now(&self) -> Moment {
            Moment::new(Duration::from_millis(self.0.load(SeqCst)))
        }

        fn wall_ms(&self) -> u64 {
            self.0.load(SeqCst)
        }
    }

    impl ManualClock {
        async fn pass(&self, step: Duration) {
            self.0.fetch_add(step.as_millis() as u64, SeqCst);
            tokio::time::sleep(step).await;
        }
    }

    fn start() -> (Arc<ManualClock>, Addr<Tick>) {
        let clock = Arc::new(ManualClock::default());
        let (tick, _) = with_ticks(&clock);
        (clock, tick)
    }

    /// With a pulse that says when the live nodes change.
    fn with_ticks(clock: &Arc<ManualClock>) -> (Addr<Tick>, Arc<(Arc<Ticks>, AtomicBool)>) {
        let shared = Arc::new((Arc::<Ticks>::default(), AtomicBool::default()));
        let (guard, news) = (guard(ActorKind::Tick), shared.clone());
        let pulse = Box::new(move |_, _| news.1.swap(false, SeqCst));
        let ticks = shared.0.clone();
        let tick = Tick::new(INTERVAL, 2 * INTERVAL, clock.clone(), ticks, pulse, guard);
        (tick.start(), shared)
    }

    /// A group that needs every tick.
    struct Needy(Arc<NextTick>, UnboundedReceiver<TickGroup>);

    impl Needy {
        async fn register(tick: &Addr<Tick>, n: u64) -> Self {
            Self::register_with(tick, n, Arc::default()).await
        }

        async fn register_with(tick: &Addr<Tick>, n: u64, ticks: Arc<Ticks>) -> Self {
            let (group, (to, received)) = (GroupId::new(n), Probe::start());
            let next = Arc::new(NextTick::new(group, ticks));
            let register = RegisterGroup { group, to, next: next.clone() };
            tick.send(register).await.expect("tick runs");
            Self(next, received)
        }

        async fn recv(&mut self) -> TickGroup {
            let tick = self.1.recv().await.expect("ticked");
            self.0.set(0);
            tick
        }
    }

    #[test]
    fn a_pause_makes_one_tick_with_its_gap() {
        paused(async {
            let (clock, tick) = start();
            let mut ticks = Needy::register(&tick, 1).await;
            clock.pass(INTERVAL).await;
            assert_eq!(ticks.recv().await.gap, INTERVAL);
            // The process is stopped: the clock moves and no timer fires.
            clock.0.fetch_add(9_950, SeqCst);
            clock.pass(INTERVAL).await;
            let after = ticks.recv().await;
            assert_eq!(after.gap, Duration::from_millis(10_050));
            clock.pass(Duration::from_millis(50)).await;
            assert_eq!(ticks.recv().await.gap, Duration::from_millis(50));
            assert!(ticks.1.try_recv().is_err(), "missed intervals are not made up for");
        });
    }

    #[test]
    fn links_are_told_at_their_own_boundary() {
        paused(async {
            let (clock, tick) = start();
            let (to, mut boundaries) = Probe::start();
            tick.send(RegisterLink { peer: NodeId::new(2), to }).await.expect("tick runs");
            let mut ticks = Needy::register(&tick, 1).await;
            for _ in 0..10 {
                clock.pass(INTERVAL).await;
                ticks.recv().await;
            }
            tick.send(Kill { mode: KillMode::Stop }).await.expect("tick runs");
            let mut told = Vec::new();
            while let Some(boundary) = boundaries.recv().await {
                told.push(boundary.now.since_start().as_millis());
            }
            assert_eq!(told, [200, 400, 600, 800, 1_000]);
        });
    }

    #[test]
    fn a_sleeping_group_is_told_the_live_nodes_and_wakes_by_itself() {
        paused(async {
            let clock = Arc::new(ManualClock::default());
            let (tick, shared) = with_ticks(&clock);
            let mut sleeper = Needy::register_with(&tick, 1, shared.0.clone()).await;
            let mut other = Needy::register(&tick, 2).await;
            sleeper.0.set(u64::MAX);
            for _ in 0..3 {
                clock.pass(INTERVAL).await;
                other.recv().await;
            }
            assert_eq!(sleeper.1.recv().await.expect("told as it falls asleep").tick, 1);
            assert!(sleeper.1.try_recv().is_err());
            shared.1.store(true, SeqCst);
            clock.pass(INTERVAL).await;
            assert_eq!(other.recv().await.tick, 4);
            assert_eq!(sleeper.1.recv().await.expect("told").tick, 4);
            sleeper.0.set(6);
            for _ in 0..2 {
                clock.pass(INTERVAL).await;
                other.recv().await;
            }
            assert_eq!(sleeper.1.recv().await.expect("told as a busy one, too").tick, 5);
            assert_eq!(sleeper.recv().await.tick, 6);
        });
    }

    #[test]
    fn a_busy_group_is_told_the_live_nodes_before_most_idle_ones() {
        paused(async {
            let clock = Arc::new(ManualClock::default());
            let (tick, shared) = with_ticks(&clock);
            let mut idle = Vec::new();
            for n in 1..=4 * TOLD_MAX as u64 {
                idle.push(Needy::register_with(&tick, n, shared.0.clone()).await);
            }
            idle.iter().for_each(|group| group.0.set(u64::MAX));
            let mut busy = Needy::register_with(&tick, 1_000, shared.0.clone()).await;
            for _ in 0..=2 * BUSY_HEARTBEATS {
                clock.pass(INTERVAL).await;
                busy.recv().await;
            }
            busy.0.set(u64::MAX);
            clock.pass(INTERVAL).await;
            let fell_asleep = busy.1.recv().await.expect("told as it falls asleep").tick;
            shared.1.store(true, SeqCst);
            for _ in 0..8 {
                clock.pass(INTERVAL).await;
            }
            assert_eq!(busy.1.recv().await.expect("told").tick, fell_asleep + 2);
        });
    }

    #[test]
    fn a_group_is_ticked_when_it_needs_it() {
        paused(async {
            let (clock, tick) = start();
            let mut ticks = Needy::register(&tick, 1).await;
            let mut other = Needy::register(&tick, 2).await;
            ticks.0.set(4);
            for _ in 0..4 {
                clock.pass(INTERVAL).await;
                other.recv().await;
            }
            assert_eq!(ticks.recv().await.tick, 4);
        });
    }

    #[test]
    fn a_group_that_waits_for_a_late_tick_is_told_the_live_nodes_before() {
        paused(async {
            let clock = Arc::new(ManualClock::default());
            let (tick, shared) = with_ticks(&clock);
            let mut waiting = Needy::register_with(&tick, 1, shared.0.clone()).await;
            let mut other = Needy::register(&tick, 2).await;
            waiting.0.set(1_000);
            clock.pass(INTERVAL).await;
            other.recv().await;
            shared.1.store(true, SeqCst);
            for _ in 0..2 {
                clock.pass(INTERVAL).await;
                other.recv().await;
            }
            assert_eq!(waiting.1.recv().await.expect("told").tick, 3);
            clock.pass(INTERVAL).await;
            assert!(waiting.1.try_recv().is_err(), "once");
        });
    }

    #[test]
    fn due_times_do_not_drift() {
        let at = |ms| Moment::new(Duration::from_millis(ms));
        assert_eq!(next_due(at(100), INTERVAL, at(100)), at(200));
        assert_eq!(next_due(at(100), INTERVAL, at(199)), at(200));
        assert_eq!(next_due(at(100), INTERVAL, at(10_150)), at(10_200));
    }
}
