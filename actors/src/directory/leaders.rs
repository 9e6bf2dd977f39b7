//! Leaders: who leads each group of the cluster and who is in sync, as the leaders have reported it.
//!
//! ```text
//! Group ─its own→ Leaders ─each tick→ Transport ═ peer ═→ LinkEvents → Leaders ─→ handles, the router, the balancer
//! ```
//!
//! Reports pass no mailbox and no disk, and need no quorum.
//! Not here: the protocol ([`polyraft_core::cluster::leader_reports`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use polyraft_core::cluster::leader_reports::{LeaderReports, Report, ReportStatus};
use polyraft_core::cluster::leadership::Leadership;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::ports::{Lane, Transport};
use polyraft_core::time::Moment;
use polyraft_core::wire::report_wire;
use tokio::sync::watch;

/// One node's table.
#[derive(Default)]
pub struct Leaders {
    state: Mutex<State>,
    changes: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    reports: LeaderReports,
    /// The groups that are led here, and since when each is unchanged.
    own: BTreeMap<GroupId, (Arc<Leadership>, Moment)>,
    /// Each peer's last heartbeat, or the first one sent to it; and whether it counts as live.
    heard: BTreeMap<NodeId, (Moment, bool)>,
}

impl Leaders {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        change(&mut state);
        let changes = state.reports.changes();
        self.changes.send_if_modified(|seen| std::mem::replace(seen, changes) != changes);
    }

    /// Before any group starts.
    pub(crate) fn begin(&self, reports: LeaderReports) {
        self.state().reports = reports;
    }

    /// `None` if no live node has reported that it leads the group.
    pub fn of(&self, group: GroupId) -> Option<Arc<Leadership>> {
        self.state().reports.of(group).cloned()
    }

    /// How often a report has changed.
    pub(crate) fn changes(&self) -> u64 {
        *self.changes.borrow()
    }

    /// Whether a leader reports that most voters are in sync, not counting those on `node`.
    pub(crate) fn has_quorum_without(&self, group: GroupId, node: NodeId) -> bool {
        self.of(group).is_some_and(|led| {
            let voters = led.replicas.iter().filter(|replica| replica.is_voter).count();
            2 * led.in_sync().filter(|other| *other != node).count() > voters
        })
    }

    /// Whether `leader` reports this node's replica of a group as reachable.
    pub(crate) fn is_counted_by(&self, group: GroupId, leader: NodeId) -> bool {
        self.state().reports.is_counted_by(group, leader)
    }

    /// Waits until [`Self::of`] differs from `known`, and returns it.
    pub async fn changed(
        &self,
        group: GroupId,
        known: Option<&Leadership>,
    ) -> Option<Arc<Leadership>> {
        let mut changes = self.changes.subscribe();
        loop {
            let led = self.of(group);
            if led.as_deref() != known || changes.changed().await.is_err() {
                return led;
            }
        }
    }

    /// The groups that are led here.
    pub fn own(&self) -> Vec<(GroupId, Arc<Leadership>)> {
        self.state().own.iter().map(|(group, (led, _))| (*group, led.clone())).collect()
    }

    pub(crate) fn lead(&self, group: GroupId, led: Arc<Leadership>, now: Moment) {
        self.change(|state| {
            state.own.insert(group, (led.clone(), now));
            state.reports.set_own(group, Some(led));
        });
    }

    /// Takes `led` back, unless a later incarnation has replaced it.
    pub(crate) fn resign(&self, group: GroupId, led: &Arc<Leadership>) {
        self.change(|state| {
            if state.own.get(&group).is_some_and(|(own, _)| Arc::ptr_eq(own, led)) {
                state.own.remove(&group);
                state.reports.set_own(group, None);
            }
        });
    }

    /// Takes back this node's report of a group whose actor cannot.
    pub(crate) fn withdraw(&self, group: GroupId) {
        let own = self.state().own.get(&group).map(|(led, _)| led.clone());
        own.inspect(|led| self.resign(group, led));
    }

    /// Up to `count` groups that are led here, have been unchanged for `delay`, and for which `pick` names a node. Their delay
    /// begins again.
    pub(crate) fn take_steady(
        &self,
        (now, delay): (Moment, Duration),
        count: usize,
        pick: impl Fn(GroupId, &Leadership) -> Option<NodeId>,
    ) -> Vec<(GroupId, NodeId)> {
        let mut state = self.state();
        let steady = state.own.iter_mut().filter(|(_, (_, since))| now.since(*since) >= delay);
        let picked = steady.filter_map(|(group, (led, since))| {
            let node = pick(*group, led)?;
            *since = now;
            Some((*group, node))
        });
        picked.take(count).collect()
    }

    /// The peers that were heard within an election timeout.
    pub(crate) fn live(&self) -> BTreeSet<NodeId> {
        self.state()
            .heard
            .iter()
            .filter(|(_, (_, is_live))| *is_live)
            .map(|(peer, _)| *peer)
            .collect()
    }

    /// The peers that were not heard for `time`.
    pub(crate) fn silent_for(&self, time: Duration, now: Moment) -> BTreeSet<NodeId> {
        let state = self.state();
        let silent =
            state.heard.iter().filter(|(_, (at, is_live))| !is_live && now.since(*at) >= time);
        silent.map(|(peer, _)| *peer).collect()
    }

    /// At each tick: forgets what silent peers have reported, and sends what has changed.
    pub(crate) fn pulse(&self, now: Moment, timeout: Duration, transport: &dyn Transport) {
        self.change(|State { reports, heard, .. }| {
            for (peer, (at, is_live)) in heard {
                if now.since(*at) > timeout {
                    *is_live = false;
                    reports.on_silence(*peer);
                }
            }
            reports.send(|to, report| {
                transport.try_send(to, Lane::Control, report_wire::encode(report)).is_ok()
            });
        });
    }

    pub(crate) fn status(&self, peer: NodeId, now: Moment) -> ReportStatus {
        let mut state = self.state();
        state.heard.entry(peer).or_insert((now, false));
        state.reports.status(peer)
    }

    pub(crate) fn on_status(&self, from: NodeId, status: &ReportStatus, now: Moment) {
        self.change(|state| {
            state.heard.insert(from, (now, true));
            state.reports.on_status(from, status);
        });
    }

    pub(crate) fn on_report(&self, from: NodeId, report: Report) {
        self.change(|state| {
            // Only a peer's heartbeats keep its reports alive.
            if state.heard.contains_key(&from) {
                state.reports.on_report(from, report);
            }
        });
    }
}
