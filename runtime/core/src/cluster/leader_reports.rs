//! Leader reports: every node tells its peers which groups it leads, and who is in sync.
//!
//! ```text
//! a change ─the next tick→ Report n+1 ═→ peer            node heartbeat: "my last report was n"
//! peer has missed one ─its heartbeat→ "begin again" ─→ a reset, then all groups, a bounded number per tick
//! ```
//!
//! Promise: only changes are sent. The highest term wins. What a silent node has reported becomes unknown.
//! Not here: clocks and connections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cluster::leadership::{Leadership, SyncState};
use crate::ids::{GroupId, NodeId};
use crate::mutation::Mutation;

/// Groups in one report: some 50 KB, ahead of the next heartbeat.
const REPORTED_MAX: usize = 1_024;
/// A number this far below the last one is late. One that is further away is of another incarnation.
const LATE_MAX: u64 = 1 << 20;

/// The changes since the report before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Counts the reports to one peer, from a random start.
    pub number: u64,
    /// Whether the peer forgets all earlier reports.
    pub is_reset: bool,
    /// `None` for a group that the sender no longer leads.
    pub groups: Vec<(GroupId, Option<Arc<Leadership>>)>,
}

/// What a node heartbeat says about reports. Nodes of earlier versions say nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReportStatus {
    /// The number of the sender's last report.
    pub sent: u64,
    /// The number at which it has found a gap in the receiver's reports; 0 if there is none.
    pub missed: u64,
    /// Groups that the receiver reports in sync, and whose replicas on the sender are out of service.
    pub out: Vec<GroupId>,
}

#[derive(Debug, Default)]
struct Peer {
    sent: u64,
    /// The number of the last reset. It answers every gap before it.
    reset: u64,
    /// Groups with changes that the peer has not been sent. `None` until it has asked.
    unsent: Option<BTreeSet<GroupId>>,
    /// The last number that it has named, and whether all reports up to there have arrived.
    received: u64,
    is_complete: bool,
}

/// What one node knows of all leaders.
#[derive(Debug, Default)]
pub struct LeaderReports {
    node: NodeId,
    first_number: u64,
    led: BTreeMap<(GroupId, NodeId), Arc<Leadership>>,
    peers: BTreeMap<NodeId, Peer>,
    changes: u64,
}

impl LeaderReports {
    /// `random` differs in each incarnation of `node`.
    pub fn new(node: NodeId, random: u64) -> Self {
        Self { node, first_number: random >> 1 | 1, ..Self::default() }
    }

    /// Grows with every change.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// A group's leader, if one is known.
    pub fn of(&self, group: GroupId) -> Option<&Arc<Leadership>> {
        let claims = self.led.range((group, NodeId::new(0))..=(group, NodeId::new(u64::MAX)));
        let claims = claims.map(|(_, led)| led);
        match Mutation::OlderTermWins.is_on() {
            false => claims.max_by_key(|led| led.term),
            true => claims.min_by_key(|led| led.term),
        }
    }

    /// Whether `leader` reports this node's replica of a group as reachable.
    pub fn is_counted_by(&self, group: GroupId, leader: NodeId) -> bool {
        let mut replicas = self.led.get(&(group, leader)).into_iter().flat_map(|led| &led.replicas);
        replicas.any(|it| it.node == self.node && it.state != SyncState::Unreachable)
    }

    /// This node leads a group like this, or no longer.
    pub fn set_own(&mut self, group: GroupId, led: Option<Arc<Leadership>>) {
        self.set(group, self.node, led);
        for unsent in self.peers.values_mut().filter_map(|peer| peer.unsent.as_mut()) {
            unsent.insert(group);
        }
    }

    fn set(&mut self, group: GroupId, node: NodeId, led: Option<Arc<Leadership>>) {
        self.changes += 1;
        match led {
            Some(led) => self.led.insert((group, node), led),
            None => self.led.remove(&(group, node)),
        };
    }

    fn peer(&mut self, peer: NodeId) -> &mut Peer {
        let first = self.first_number;
        self.peers.entry(peer).or_insert_with(|| Peer {
            sent: first,
            reset: first,
            ..Peer::default()
        })
    }

    /// Offers each peer its next report, if there is one. What `send` does not take is offered again.
    pub fn send(&mut self, mut send: impl FnMut(NodeId, Report) -> bool) {
        for (to, Peer { sent, reset, unsent, .. }) in &mut self.peers {
            let is_reset = *reset > *sent;
            let is_due = |unsent: &&mut BTreeSet<_>| {
                is_reset || !unsent.is_empty() || Mutation::PeriodicReports.is_on()
            };
            let Some(unsent) = unsent.as_mut().filter(is_due) else { continue };
            let own = |group: &GroupId| (*group, self.led.get(&(*group, self.node)).cloned());
            let groups = unsent.iter().take(REPORTED_MAX).map(own).collect();
            if send(*to, Report { number: *sent + 1, is_reset, groups }) {
                *sent += 1;
                let rest = unsent.iter().nth(REPORTED_MAX).copied();
                *unsent = rest.map(|first| unsent.split_off(&first)).unwrap_or_default();
            }
        }
    }

    /// For the next heartbeat to `peer`.
    pub fn status(&mut self, peer: NodeId) -> ReportStatus {
        let Peer { sent, received, is_complete, .. } = *self.peer(peer);
        ReportStatus { sent, missed: if is_complete { 0 } else { received }, out: Vec::new() }
    }

    /// A heartbeat has arrived.
    pub fn on_status(&mut self, from: NodeId, status: &ReportStatus) {
        let Peer { sent, reset, .. } = *self.peer(from);
        if (reset..=sent).contains(&status.missed) {
            let own = self.led.keys().filter(|(_, node)| *node == self.node);
            let unsent = Some(own.map(|(group, _)| *group).collect());
            let peer = self.peer(from);
            (peer.reset, peer.unsent) = (sent + 1, unsent);
        }
        if !self.is_late(from, status.sent) {
            self.on_gap(from, status.sent);
        }
    }

    /// A report has arrived.
    pub fn on_report(&mut self, from: NodeId, report: Report) {
        if self.is_late(from, report.number) {
            return;
        }
        let Peer { received, is_complete, .. } = *self.peer(from);
        if report.is_reset {
            self.forget(from);
        } else if !is_complete || report.number != received.wrapping_add(1) {
            return self.on_gap(from, report.number);
        }
        let peer = self.peer(from);
        (peer.received, peer.is_complete) = (report.number, true);
        report.groups.into_iter().for_each(|(group, led)| self.set(group, from, led));
    }

    /// No heartbeat of `peer` has arrived for an election timeout. Both directions begin again when it returns.
    pub fn on_silence(&mut self, peer: NodeId) {
        self.forget(peer);
        let peer = self.peer(peer);
        if peer.unsent.take().is_some() {
            peer.sent += 1; // A gap, in case it still hears this node.
        }
    }

    fn is_late(&mut self, from: NodeId, number: u64) -> bool {
        self.peer(from).received.wrapping_sub(number) < LATE_MAX
    }

    fn on_gap(&mut self, from: NodeId, number: u64) {
        if !Mutation::LostReportIgnored.is_on() {
            self.forget(from);
        }
        self.peer(from).received = number;
    }

    fn forget(&mut self, peer: NodeId) {
        if std::mem::take(&mut self.peer(peer).is_complete) {
            self.led.retain(|(_, node), _| *node != peer);
            self.changes += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Term;
    use crate::split_mix::mix;

    const A: NodeId = NodeId::new(1);
    const B: NodeId = NodeId::new(2);

    fn led(leader: NodeId, term: u64) -> Option<Arc<Leadership>> {
        Some(Arc::new(Leadership { leader, term: Term::new(term), replicas: Vec::new() }))
    }

    /// One heartbeat each way, and a report from `a`. Returns the groups that it had.
    fn exchange(a: &mut LeaderReports, b: &mut LeaderReports, is_lost: bool) -> Option<usize> {
        b.on_status(A, &a.status(B));
        a.on_status(B, &b.status(A));
        let mut groups = None;
        a.send(|_, report| {
            groups = Some(report.groups.len());
            (!is_lost).then(|| b.on_report(A, report));
            true
        });
        groups
    }

    #[test]
    fn all_groups_go_once_in_parts_and_then_only_changes() {
        let (mut a, mut b, first) =
            (LeaderReports::new(A, mix(1)), LeaderReports::new(B, mix(2)), GroupId::new(1));
        (1..=1_500).for_each(|group| a.set_own(GroupId::new(group), led(A, 1)));
        assert_eq!(
            [(); 3].map(|()| exchange(&mut a, &mut b, false)),
            [Some(1_024), Some(476), None]
        );
        b.set_own(first, led(B, 2));
        assert_eq!(b.of(first).cloned(), led(B, 2));
        a.set_own(first, led(A, 3));
        assert_eq!(exchange(&mut a, &mut b, false), Some(1));
        assert_eq!(b.of(first).cloned(), led(A, 3));
        b.on_silence(A);
        assert_eq!(b.of(GroupId::new(2)), None);
    }

    #[test]
    fn both_agree_again_after_losses_silences_and_restarts() {
        let (mut a, mut b) = (LeaderReports::new(A, mix(1)), LeaderReports::new(B, mix(2)));
        for step in 3..20_000 {
            let (dice, group) = (mix(step), GroupId::new(step % 5));
            match dice % 16 {
                0 => a = LeaderReports::new(A, dice),
                1 => b = LeaderReports::new(B, dice),
                2 => a.on_silence(B),
                3 => b.on_silence(A),
                4 => a.set_own(group, None),
                5..10 => a.set_own(group, led(A, step)),
                10..15 => drop(exchange(&mut a, &mut b, step % 2 == 0)),
                _ => {
                    exchange(&mut a, &mut b, false);
                    assert_eq!(a.led, b.led, "step {step}");
                }
            }
        }
    }
}
