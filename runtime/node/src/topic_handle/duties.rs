//! Duties: one piece of work for each partition that this node leads.
//!
//! ```text
//! BecameLeader, or a scan after missed events ─→ one future for that term ─→ duty, repeated after errors
//! ```
//!
//! A partition that another node leads costs nothing here.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use polyraft_core::cluster::fitness::Obstacle;
use polyraft_core::cluster::topic::{PartitionName, TopicId};
use polyraft_core::error::{panic_text, with_causes};
use polyraft_core::ids::{GroupId, Term};
use polyraft_core::status::{GroupEvent, GroupStatus, Role};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::TopicHandle;
use crate::group_handle::GroupHandle;
use crate::group_handle::leader_guard::LeaderGuard;

/// Between two checks whether another topic has the name.
const TOPIC_POLL: Duration = Duration::from_secs(1);
/// After a duty's first error. It doubles with each further one.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// A duty that has failed this many times in a row, and for this long, is passed to another voter.
const FAILURES_MAX: u32 = 5;
const FAILING_MAX: Duration = Duration::from_secs(30);
/// Of a duty in rounds: one that succeeds ends the row, so fewer failures tell as much.
const FAILED_ROUNDS_MAX: u32 = 2;
/// A call that has run this long has worked, and its error begins a new row. A shorter one may have waited for a time-out.
const SOUND_RUN: Duration = Duration::from_secs(300);
/// If the leadership comes back within this time after that, the failures alone suffice. One that is back sooner has failed everywhere.
const RETURN_AFTER: Range<Duration> = Duration::from_secs(20)..Duration::from_secs(1_800);

/// How often [`TopicHandle::lead_in_rounds`] calls a duty, and how long one call may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rounds {
    pause: Duration,
    limit: Duration,
}

impl Rounds {
    /// The next round begins this long after one has succeeded. A round may take 30 s.
    pub const fn every(pause: Duration) -> Self {
        Self { pause, limit: Duration::from_secs(30) }
    }

    /// A round that takes longer is dropped, and counts as failed.
    #[must_use]
    pub const fn within(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }
}

/// What all terms of one call of `lead` share.
struct Duty<D> {
    call: D,
    /// `None` for a duty that lasts until it is done.
    rounds: Option<Rounds>,
    /// When that of each partition was last passed to another voter, unless it has succeeded here since.
    passed: Mutex<BTreeMap<u32, Instant>>,
}

impl<D> Duty<D> {
    fn passed(&self) -> MutexGuard<'_, BTreeMap<u32, Instant>> {
        self.passed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One term in which this node leads a partition.
struct Led {
    index: u32,
    group: GroupHandle,
    status: GroupStatus,
}

impl TopicHandle {
    /// Calls `duty` again and again for each partition while this node leads it, until the node stops. Call it on every node.
    ///
    /// `duty` gets the partition's [guard](LeaderGuard) and index, does one round of its work, and is dropped when the leadership ends. After
    /// an error, a panic or [the limit](Rounds::within), which is logged, it is called again in 0.1 to 5 s. Added and restored partitions
    /// are included. A topic of this name that does not fit the handle gets no duties.
    ///
    /// After two failed rounds in a row, and 30 s since the first of them began, the node reports [`Obstacle::FailingDuty`] to all nodes, and the
    /// next voter in sync gets the leadership. If it comes back and has no success, five errors suffice, or one after 5 s.
    ///
    /// All duties run within this future, so they may borrow, and must not block.
    ///
    /// # Cancellation
    /// Dropping the future drops all duties.
    ///
    /// # Examples
    /// ```
    /// # async fn run(jobs: polyraft::TopicHandle) {
    /// let rounds = polyraft::Rounds::every(std::time::Duration::from_secs(60));
    /// jobs.lead_in_rounds(rounds, |leader, _index| async move {
    ///     leader.group().propose("expire old jobs").await?;
    ///     Ok(())
    /// })
    /// .await;
    /// # }
    /// ```
    pub async fn lead_in_rounds<F>(&self, rounds: Rounds, duty: impl Fn(LeaderGuard, u32) -> F)
    where
        F: Future<Output = Result<(), Box<dyn Error + Send + Sync>>>,
    {
        self.serve(Duty { call: duty, rounds: Some(rounds), passed: Mutex::default() }).await;
    }

    /// As [`Self::lead_in_rounds`], for a duty that may wait for work, or runs once in each term. After `Ok` it is not called before the next term.
    ///
    /// **A call has no time limit, so one that hangs looks like one that waits.** Give its steps time-outs, or prefer rounds.
    /// It counts as failing after five errors in a row and 30 s. A call that has run for 5 minutes begins a new row.
    ///
    /// # Cancellation
    /// Dropping the future drops all duties.
    ///
    /// # Examples
    /// ```
    /// # async fn run(jobs: polyraft::TopicHandle) {
    /// jobs.lead(|leader, _index| async move {
    ///     leader.group().propose("release the jobs of earlier leaders").await?;
    ///     Ok(())
    /// })
    /// .await;
    /// # }
    /// ```
    pub async fn lead<F>(&self, duty: impl Fn(LeaderGuard, u32) -> F)
    where
        F: Future<Output = Result<(), Box<dyn Error + Send + Sync>>>,
    {
        self.serve(Duty { call: duty, rounds: None, passed: Mutex::default() }).await;
    }

    async fn serve<F>(&self, duty: Duty<impl Fn(LeaderGuard, u32) -> F>)
    where
        F: Future<Output = Result<(), Box<dyn Error + Send + Sync>>>,
    {
        let mut events = self.node.subscribe();
        let mut poll = interval(TOPIC_POLL);
        poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut running = FuturesUnordered::new();
        let mut begun = BTreeSet::<(GroupId, Term)>::new();
        let mut topic = None;
        while !self.node.parts().is_stopping() {
            let candidates = tokio::select! {
                biased;
                _ = poll.tick() => {
                    let before = topic;
                    topic = self.topic_id(before);
                    if topic == before { continue } else { self.node.groups() }
                }
                event = events.recv() => match event {
                    Ok((group, GroupEvent::BecameLeader { .. })) => Vec::from_iter(self.node.group_by_id(group)),
                    Ok(_) => continue,
                    Err(RecvError::Lagged(_)) => self.node.groups(),
                    Err(RecvError::Closed) => return,
                },
                Some(ended) = running.next() => {
                    begun.remove(&ended);
                    continue;
                }
            };
            for led in candidates.iter().filter_map(|group| self.led(topic?, group)) {
                if begun.insert((led.group.id(), led.status.term)) {
                    running.push(self.serve_term(led, &duty));
                }
            }
        }
    }

    /// The topic that has the name now, if it fits. Warns if one did `before`.
    fn topic_id(&self, before: Option<TopicId>) -> Option<TopicId> {
        let found = self.find(&self.node.metadata()).map(|topic| topic.id());
        if let (Err(error), Some(_)) = (&found, before) {
            tracing::warn!(topic = %self.name, %error, "no duty begins until the topic fits again");
        }
        found.ok()
    }

    /// `None` unless `group` is a partition of `topic` that this node leads.
    fn led(&self, topic: TopicId, group: &GroupHandle) -> Option<Led> {
        let status = Some(group.status()).filter(|status| status.role == Role::Leader)?;
        let index = PartitionName::parse(&status.name).filter(|name| name.topic == topic)?.index;
        let group = self.deadline.map_or_else(|| group.clone(), |it| group.with_deadline(it));
        Some(Led { index, group, status })
    }

    /// Returns the group and the term once that has ended.
    async fn serve_term<F>(
        &self,
        led: Led,
        duty: &Duty<impl Fn(LeaderGuard, u32) -> F>,
    ) -> (GroupId, Term)
    where
        F: Future<Output = Result<(), Box<dyn Error + Send + Sync>>>,
    {
        let Led { index, group, status } = led;
        if let Some(leader) = group.lead_in(&status).await {
            let work = async {
                self.until_success(&leader, index, duty).await;
                while let Some(rounds) = duty.rounds {
                    sleep(rounds.pause).await;
                    self.until_success(&leader, index, duty).await;
                }
            };
            leader.run(work).await;
            leader.ended().await;
        }
        (group.id(), status.term)
    }

    /// Repeats `duty` after each failure, and passes it on if those last.
    async fn until_success<F>(
        &self,
        leader: &LeaderGuard,
        index: u32,
        duty: &Duty<impl Fn(LeaderGuard, u32) -> F>,
    ) where
        F: Future<Output = Result<(), Box<dyn Error + Send + Sync>>>,
    {
        let has_rounds = duty.rounds.is_some();
        let mut pause = RETRY_PAUSE_MIN;
        let (mut failures, mut failing_since) = (0, Instant::now());
        loop {
            let began = Instant::now();
            let call = async { (duty.call)(leader.clone(), index).await };
            let Err(error) = self.attempt(call, duty.rounds).await else {
                duty.passed().remove(&index);
                return;
            };
            if began.elapsed() > RETRY_PAUSE_MAX {
                pause = RETRY_PAUSE_MIN;
            }
            tracing::warn!(topic = %self.name, index, error, ?pause, "a leader's duty has failed, and is repeated");
            if failures == 0 || !has_rounds && began.elapsed() >= SOUND_RUN {
                // Without rounds, the call may have worked until now.
                (failures, failing_since) = (0, if has_rounds { began } else { Instant::now() });
            }
            failures += 1;
            let passed_at = duty.passed().get(&index).copied();
            let is_back = passed_at
                .is_some_and(|at| RETURN_AFTER.contains(&failing_since.duration_since(at)));
            let enough = if has_rounds { FAILED_ROUNDS_MAX } else { FAILURES_MAX };
            let has_lasted = failures >= enough && failing_since.elapsed() >= FAILING_MAX;
            let is_slow_round = has_rounds && began.elapsed() >= RETRY_PAUSE_MAX;
            if has_lasted || is_back && (failures >= FAILURES_MAX || is_slow_round) {
                duty.passed().insert(index, Instant::now());
                self.pass_on(leader.group(), index).await;
                failures = 0;
            }
            sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(2 * pause);
        }
    }

    /// One call of a duty. The error is for the log.
    async fn attempt(
        &self,
        call: impl Future<Output = Result<(), Box<dyn Error + Send + Sync>>>,
        rounds: Option<Rounds>,
    ) -> Result<(), String> {
        let limit = rounds.map_or(Duration::MAX, |it| it.limit);
        match timeout(limit, AssertUnwindSafe(call).catch_unwind()).await {
            Ok(Ok(outcome)) => outcome.map_err(|error| with_causes(&*error)),
            Ok(Err(panic)) => {
                let text = format!("panicked: {}", panic_text(&*panic));
                self.node.duty_panic().get_or_init(|| text.clone());
                Err(text)
            }
            Err(_) => Err(format!("a round has not ended within {limit:?}")),
        }
    }

    /// Reports a duty that keeps failing, and has the next voter try it. Those without failures come first, and the order of
    /// their ids gives each one its turn.
    async fn pass_on(&self, group: &GroupHandle, index: u32) {
        let (parts, own) = (self.node.parts(), self.node.id());
        parts.directory.fitness.conditions().note_failing_duty(&self.kind);
        let Some(led) = group.leadership() else { return };
        let status = group.status();
        let able = led.in_sync().filter(|node| *node != own && parts.could_lead(*node, &status));
        let obstacles = self.node.fitness().obstacles(&self.kind);
        let has_failed = |node| obstacles.contains(&(node, Obstacle::FailingDuty));
        let Some(next) = able.min_by_key(|node| (has_failed(*node), *node < own, *node)) else {
            return;
        };
        tracing::warn!(topic = %self.name, index, %next, "a duty keeps failing, and another node gets the leadership");
        if let Err(error) = self.node.move_leader(group.id(), next).await {
            tracing::warn!(topic = %self.name, index, %error, "a failing duty stays on this node");
        }
    }
}
