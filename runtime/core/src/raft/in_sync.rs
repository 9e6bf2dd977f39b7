//! In-sync tracking: how one member follows its leader, judged by what it has reported durable.
//!
//! ```text
//! new term: Joining ─confirms the log→ InSync ─too far or too long behind→ CatchingUp ─keeps up→ Joining ─a while→ InSync
//!                                         └─silent, or out of service→ Unreachable
//! ```
//!
//! A distant member never has the leader's last entry under steady load. So the leader notes its last index and the time, and
//! measures how long the member takes to get there. Source: Kafka's `lastCaughtUpTimeMs` (KIP-16).

use crate::cluster::leadership::SyncState;
use crate::mutation::Mutation;

/// The limits, with times in ticks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub entries: u64,
    pub ticks: u64,
    /// The election timeout: how long a member may be silent, and must keep up before it is in sync again.
    pub timeout: u64,
}

/// What the leader knows of a member now.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub matched: u64,
    pub commit: u64,
    pub last: u64,
    /// Whether its node's heartbeats arrive, and whether they have stopped.
    pub is_live: bool,
    pub is_away: bool,
    /// Waits begin at `tick`, and are judged at `judged`.
    pub tick: u64,
    pub judged: u64,
}

/// One member in one term.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Follower {
    pub state: SyncState,
    /// Its last answer, unless it was unreachable since.
    heard: Option<u64>,
    /// An index that the leader had at a tick.
    mark: (u64, u64),
    keeps_up_since: Option<u64>,
    /// Since when the leader waits for it to be in sync for the first time.
    new_since: Option<u64>,
}

impl Follower {
    pub fn new(last: u64, tick: u64) -> Self {
        let state =
            if Mutation::InSyncInherited.is_on() { SyncState::InSync } else { SyncState::Joining };
        let heard = Mutation::InSyncInherited.is_on().then_some(tick);
        Self { state, heard, mark: (last, tick), keeps_up_since: None, new_since: Some(tick) }
    }

    pub fn heard(&mut self, tick: u64) {
        self.heard = Some(tick);
    }

    /// It is out of service, until it answers again.
    pub fn lose(&mut self) {
        (self.heard, self.new_since) = (None, None);
    }

    /// Ticks for which it has lacked an entry at least.
    pub fn behind(&self, matched: u64, now: u64) -> u64 {
        if matched >= self.mark.0 { 0 } else { now.saturating_sub(self.mark.1) }
    }

    pub fn review(&mut self, now: Sample, limits: Limits) {
        let age = |tick: u64| now.judged.saturating_sub(tick);
        let (behind, mut was_prompt) = (self.behind(now.matched, now.judged), false);
        if now.matched >= self.mark.0 {
            was_prompt = now.matched >= now.commit || age(self.mark.1) <= limits.timeout;
            self.mark = (now.last, now.tick);
        }
        // An idle member sends nothing: its node's heartbeats answer for it.
        let is_idle =
            (now.is_live || Mutation::IdleKeepsDeadReplica.is_on()) && behind <= limits.timeout;
        self.heard = self.heard.filter(|at| is_idle || age(*at) <= limits.timeout);
        self.new_since = self.new_since.filter(|at| age(*at) <= limits.timeout && !now.is_away);
        let fits = self.heard.is_some()
            && now.last.saturating_sub(now.matched) <= limits.entries
            && behind <= limits.ticks;
        let since = self.keeps_up_since.or(was_prompt.then_some(now.tick));
        self.keeps_up_since = since.filter(|_| fits && behind <= limits.timeout);
        self.state = match self.keeps_up_since {
            _ if fits && self.state == SyncState::InSync => SyncState::InSync,
            // Only on reaching a mark: it then has all that was acknowledged without it.
            Some(at)
                if self.new_since.take().is_some() || was_prompt && age(at) >= limits.timeout =>
            {
                SyncState::InSync
            }
            Some(_) => SyncState::Joining,
            None if self.new_since.is_some() => SyncState::Joining,
            None if self.heard.is_some() => SyncState::CatchingUp,
            None => SyncState::Unreachable,
        };
    }
}

#[cfg(test)]
mod tests {
    use SyncState::*;

    use super::*;

    /// The ticks at which a member's state changes. `at` gives its durable index, the leader's last one, and whether it answers.
    fn changes(is_live: bool, at: impl Fn(u64) -> (u64, u64, bool)) -> Vec<(u64, SyncState)> {
        let (mut follower, mut changes) = (Follower::new(1, 0), Vec::new());
        for tick in 1..500 {
            let ((matched, last, answers), before) = (at(tick), follower.state);
            if answers {
                follower.heard(tick);
            }
            let sample =
                Sample { matched, commit: last, last, is_live, is_away: false, tick, judged: tick };
            follower.review(sample, Limits { entries: 1_000, ticks: 100, timeout: 10 });
            changes.extend((follower.state != before).then_some((tick, follower.state)));
        }
        changes
    }

    #[test]
    fn a_distant_member_is_in_sync_although_it_never_has_the_last_entry() {
        assert_eq!(changes(true, |tick| (tick.saturating_sub(3), tick, true)), [(4, InSync)]);
    }

    #[test]
    fn an_idle_member_is_in_sync_while_its_node_is_live() {
        assert_eq!(changes(true, |tick| (1, 1, tick == 1)), [(1, InSync)]);
        assert_eq!(changes(false, |tick| (1, 1, tick == 1)), [(1, InSync), (12, Unreachable)]);
        assert_eq!(changes(true, |_| (0, 1, false)), [(11, Unreachable)], "it has never answered");
    }

    #[test]
    fn a_member_that_returns_is_not_in_sync_before_it_has_what_it_missed() {
        let returns = |tick| (1, 1 + u64::from(tick >= 50), tick == 1 || tick >= 50);
        assert_eq!(
            changes(false, returns),
            [(1, InSync), (12, Unreachable), (50, Joining), (61, CatchingUp)]
        );
    }

    #[test]
    fn a_stalled_disk_leaves_by_time_or_by_entries_and_must_keep_up_to_return() {
        for (rate, leaves) in [(1, 122), (50, 41)] {
            let stalled = |tick| {
                (rate * if (20..200).contains(&tick) { 20 } else { tick }, rate * tick, true)
            };
            assert_eq!(
                changes(true, stalled),
                [(1, InSync), (leaves, CatchingUp), (200, Joining), (210, InSync)]
            );
        }
    }
}
