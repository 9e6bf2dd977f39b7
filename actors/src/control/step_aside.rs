//! Step aside: a node that serves worse than others gives up its leaderships, and has other replicas serve its callers.
//!
//! ```text
//! stuck replica, stalled disk, nearly full disk ─→ bypass: callers go to other nodes
//! those, a broken link, a slow log, no listener ─→ a voter that does better gets the leadership
//! a hung batcher ────────────────────────────────→ as a stuck replica
//! a hung group actor, link or log writer ────────→ as a dead actor, a broken link or a stalled disk
//! slow links ────────────────────────────────────→ a leader steps down, and a follower is bypassed
//! ```
//!
//! It runs beside the reconciler's passes, and ends with that actor. It needs neither the registry nor a disk.
//!
//! Promise: nothing is given up unless another node does better. A bypass ends once the replica has caught up. Leadership
//! returns only with the balancer's preferred leaders.
//! Not here: who does better ([`polyraft_core::cluster::fitness`], [`super::stuck_replicas`], [`super::hung_actors`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use polyraft_core::cluster::fitness::{Impairment, Obstacle};
use polyraft_core::cluster::leadership::{Leadership, SyncState};
use polyraft_core::cluster::registry::{NodeState, REGISTRY_GROUP};
use polyraft_core::cluster::topic::PartitionName;
use polyraft_core::ids::{GroupId, LogIndex, NodeId};
use polyraft_core::ports::Lane;
use polyraft_core::status::Role;
use polyraft_core::time::Moment;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::control::hung_actors::HungActors;
use crate::control::stuck_replicas::StuckReplicas;
use crate::control::{lone_start, survey};
use crate::directory::GroupCell;
use crate::directory::bypass::Bypass;
use crate::directory::fitness::voter_nodes;
use crate::messages::group::{StepDown, TransferLeader};
use crate::messages::reconciler::CheckAlive;
use crate::node::node_parts::NodeParts;
use crate::runtime::gauge_share::GaugeShare;
use crate::runtime::mailbox::{ActorKind, deliver_fact};

/// Rounds in an election timeout.
const ROUNDS: u32 = 4;
/// Leadership transfers that one round begins.
const TRANSFERS_MAX: usize = 512;
/// Election timeouts between two transfers of one group. One that fails refuses proposals for one of them.
const RETRY_TIMEOUTS: u32 = 4;
/// The same between two times that its leader here steps down. That stops it for about four of them, if no other one wins.
const STEP_DOWN_TIMEOUTS: u32 = 20;

/// The nodes that are drained or leave. They would pass a leadership on.
type Retiring = BTreeMap<NodeId, NodeState>;

struct StepAside {
    stuck: StuckReplicas,
    hung: HungActors,
    /// How often the node's groups and the leaders' reports had changed before the last scan.
    changes: u64,
    /// The bypassed replicas. Once the cause has ended, each with the entry that it must apply before it serves again.
    bypassed: BTreeMap<GroupId, Option<LogIndex>>,
    /// When a transfer of each group was begun last.
    transfers: BTreeMap<GroupId, Moment>,
    stepped_down: BTreeMap<GroupId, Moment>,
}

/// Never ends.
pub(crate) async fn run(parts: Arc<NodeParts>) {
    let (stuck, changes, bypassed, transfers, stepped_down) = Default::default();
    let hung = HungActors::new(&parts);
    let mut step_aside = StepAside { stuck, hung, changes, bypassed, transfers, stepped_down };
    // An earlier reconciler may have left some.
    let bypassed = parts.directory.groups().into_iter().filter(|(_, it)| it.bypass.get().is_some());
    step_aside.bypassed.extend(bypassed.map(|(group, _)| (group, None)));
    let mut reported = Vec::new();
    let gauge = |why: &&'static str| metrics::gauge!("polyraft_node_impaired", "reason" => *why);
    let mut gauges: Vec<_> = Impairment::NAMES.iter().map(gauge).map(GaugeShare::new).collect();
    loop {
        sleep(parts.election_timeout() / ROUNDS).await;
        if !parts.is_stopping() {
            lone_start::review(&parts);
            parts.review_fitness_if_late();
            step_aside.round(&parts).await;
            parts.directory.fitness.note_bypasses(!step_aside.bypassed.is_empty());
            report(&parts, &mut reported, &mut gauges);
        }
    }
}

/// Measures how long the state flusher is blocked. Never ends.
pub(crate) async fn watch_state_disk(parts: Arc<NodeParts>) {
    let disk = &parts.slots.disk;
    loop {
        sleep(parts.election_timeout() / 2).await;
        let Some(actors) = parts.actors() else { continue };
        disk.state_stall.begin(parts.clock.now());
        let (reply, answer) = oneshot::channel();
        deliver_fact(&actors.flusher, CheckAlive(reply));
        // The reply is also dropped if the flusher ends. The supervisor then starts the next one.
        let _ = answer.await;
        if !disk.is_state_full.load(Relaxed) {
            disk.state_stall.end();
        }
    }
}

/// Sets the gauges, and logs each kind of impairment when it begins and when it ends.
fn report(parts: &NodeParts, reported: &mut Vec<&'static str>, gauges: &mut [GaugeShare]) {
    let mut impairments = parts.directory.fitness.impairments();
    // Links take a moment to come up.
    let has_started = parts.clock.now().since_start() > 3 * parts.election_timeout();
    impairments.retain(|it| has_started || *it != Impairment::CutOff);
    for new in impairments.iter().filter(|it| !reported.contains(&it.as_str())) {
        tracing::warn!(why = %new, "this node is impaired");
    }
    let names: Vec<_> = impairments.iter().map(Impairment::as_str).collect();
    for ended in reported.iter().filter(|name| !names.contains(name)) {
        tracing::info!(reason = ended, "an impairment of this node has ended");
    }
    for (name, gauge) in Impairment::NAMES.iter().zip(gauges) {
        gauge.set(names.contains(name).into());
    }
    *reported = names;
}

impl StepAside {
    async fn round(&mut self, parts: &NodeParts) {
        let (directory, now) = (&parts.directory, parts.clock.now());
        self.hung.review(parts);
        directory.beats.mute(self.hung.links());
        match self.hung.has_log_writer() {
            true => parts.slots.disk.log_writer_hang.begin(now),
            false => parts.slots.disk.log_writer_hang.end(),
        }
        parts.slots.cluster.is_supervisor_hung.store(self.hung.has_supervisor(), Relaxed);
        let may_be_outdone = directory.fitness.conditions().may_be_outdone();
        let changes = directory.changes() + directory.leaders.changes();
        let has_changed = std::mem::replace(&mut self.changes, changes) != changes;
        let has_changed = directory.take_waiting_query()
            || has_changed
            || self.hung.groups().next().is_some()
            || self.hung.has_supervisor();
        if !has_changed && !may_be_outdone && self.stuck.is_idle() && self.bypassed.is_empty() {
            return;
        }
        self.stuck.begin_round(parts, now);
        self.bypassed.retain(|group, _| directory.group(*group).is_some());
        let retry = RETRY_TIMEOUTS * parts.election_timeout();
        self.transfers.retain(|_, at| now.since(*at) < retry);
        self.stepped_down
            .retain(|_, at| now.since(*at) < STEP_DOWN_TIMEOUTS * parts.election_timeout());
        let (mut stuck, mut transfers, mut retiring) = (0, Vec::new(), None);
        for (group, cell) in directory.groups() {
            let led = directory.leaders.of(group);
            let (own, ahead) = self.own_fault(parts, (group, &cell), led.as_deref(), now);
            if own.is_none() && !may_be_outdone && !self.bypassed.contains_key(&group) {
                continue;
            }
            self.set_bypass(parts, (group, &cell), bypass(parts, &cell, led.as_deref()).or(own));
            stuck += usize::from(cell.bypass.get().is_some_and(Bypass::is_stuck));
            let Some(led) = led.filter(|led| led.leader == parts.node) else { continue };
            if should_step_down(parts, &cell, &led) && !self.stepped_down.contains_key(&group) {
                self.stepped_down.insert(group, now);
                tracing::debug!(%group, "a leader with slow links steps down");
                directory.tell(group, StepDown);
            } else if transfers.len() < TRANSFERS_MAX && !self.transfers.contains_key(&group) {
                let retiring = retiring.get_or_insert_with(|| retiring_nodes(parts));
                let targets = successors(parts, &cell, (&led, retiring), &ahead);
                // Each attempt has another target, since one may turn out to be unfit.
                let attempt = now.since_start().as_millis() / retry.as_millis();
                let turn = (group.get() as usize).wrapping_add(attempt as usize);
                if let Some(to) = turn.checked_rem(targets.len()).map(|at| targets[at]) {
                    self.transfers.insert(group, now);
                    transfers.push((group, to));
                }
            }
        }
        directory.fitness.set_stuck_replicas(stuck);
        let mut hung = self.stuck.hung(parts, now);
        hung.extend(self.hung.groups());
        hung.retain(|it| directory.leaders.of(*it).is_some_and(|led| led.leader == parts.node));
        directory.fitness.conditions().set_hung(hung.into_iter());
        for (group, to) in
            survey::to_fit_targets(parts, transfers, survey::Transfer::Preferred).await
        {
            tracing::debug!(%group, %to, "another node serves better, and gets the leadership");
            directory.tell(group, TransferLeader { to });
        }
    }

    /// What is wrong with the replica itself, and the nodes that would do better as its leader.
    fn own_fault(
        &mut self,
        parts: &NodeParts,
        (group, cell): (GroupId, &Arc<GroupCell>),
        led: Option<&Leadership>,
        now: Moment,
    ) -> (Option<Bypass>, Vec<NodeId>) {
        let ahead = self.stuck.check(parts, (group, cell), now);
        let is_silent = self.stuck.is_silent(parts, (group, cell), led, now);
        let has_others = || cell.with_status(|it| it.configuration.voters != [it.replica]);
        match self.hung.check(group, cell) {
            Some(ActorKind::Group) if has_others() => {
                end_hung_leader(parts, group, cell);
                (Some(Bypass::Silent), Vec::new())
            }
            _ if is_silent => (Some(Bypass::Silent), ahead),
            Some(_) => {
                (Some(Bypass::NoProposals), led.into_iter().flat_map(|led| led.voters()).collect())
            }
            None => (ahead.first().map(|_| Bypass::Stuck), ahead),
        }
    }

    fn set_bypass(
        &mut self,
        parts: &NodeParts,
        (group, cell): (GroupId, &GroupCell),
        cause: Option<Bypass>,
    ) {
        if cause.is_some() {
            self.bypassed.insert(group, None);
            return cell.bypass.set(cause);
        }
        let Some(awaited) = self.bypassed.get_mut(&group) else { return };
        let (applied, commit) = cell.with_status(|status| (status.applied, status.commit));
        let seen = parts.directory.route_around(cell).applied();
        if awaited
            .replace(awaited.unwrap_or(commit.max(seen)))
            .is_some_and(|index| applied >= index)
        {
            self.bypassed.remove(&group);
            cell.bypass.note_seen(seen);
            cell.bypass.set(None);
        } else if matches!(
            cell.bypass.get(),
            Some(Bypass::NoSpace | Bypass::Silent | Bypass::NoProposals)
        ) {
            // It must take entries to catch up, and may lead again.
            cell.bypass.set(Some(Bypass::Stuck));
        }
    }
}

/// A hung leader can neither hand over nor step down, and idle followers trust its node. So its incarnation ends as if it had died.
fn end_hung_leader(parts: &NodeParts, group: GroupId, cell: &GroupCell) {
    if cell.with_status(|status| status.role == Role::Leader) {
        tracing::warn!(%group, "the actor of a leader hangs, and its leadership ends");
        cell.retire();
        cell.step_down();
        parts.directory.leaders.withdraw(group);
    }
}

/// Why the node's disk or a link keeps a replica from serving.
fn bypass(parts: &NodeParts, cell: &GroupCell, led: Option<&Leadership>) -> Option<Bypass> {
    let (group, name, configuration) =
        cell.with_status(|it| (it.group, it.name.clone(), it.configuration.clone()));
    let topic = PartitionName::parse(&name).map(|partition| partition.topic);
    let min_in_sync = topic.and_then(|it| parts.directory.policies.min_in_sync(it)).unwrap_or(0);
    let conditions = parts.directory.fitness.conditions();
    let is_full = conditions.own().has(PartitionName::kind_of(&name), Obstacle::NoSpace);
    if is_full && cell.bypass.is_too_far_behind() && cell.is_bypassed() {
        return Some(Bypass::NoSpace);
    }
    // After a start, what it lacks must be measured first.
    let is_behind = |led: &Leadership| {
        let own = led.replicas.iter().find(|it| it.node == parts.node);
        own.is_some_and(|it| matches!(it.state, SyncState::Unreachable | SyncState::CatchingUp))
    };
    if is_full
        && group != REGISTRY_GROUP
        && !cell.bypass.is_measured()
        && led.is_some_and(is_behind)
    {
        return Some(Bypass::NoSpace);
    }
    let is_left_behind = led.is_some_and(|led| {
        conditions.is_left_behind(led.leader, &Vec::from_iter(led.voters()), Lane::Append)
    });
    let needs_detour =
        conditions.needs_detour(led.map(|led| led.leader), &voter_nodes(&configuration));
    // The registry's entries are small, and may free space.
    let led = led.filter(|_| group != REGISTRY_GROUP);
    if led.is_some_and(|led| {
        conditions.should_fall_behind(led, PartitionName::kind_of(&name), min_in_sync.into())
    }) {
        return Some(Bypass::NoSpace);
    }
    let members = configuration.members.iter().map(|member| member.node);
    let stalled = conditions.is_stalled_beside(members).then_some(Bypass::DiskStalled);
    stalled.or((is_left_behind || needs_detour).then_some(Bypass::SlowLink))
}

fn should_step_down(parts: &NodeParts, cell: &GroupCell, led: &Leadership) -> bool {
    let name = cell.with_status(|status| status.name.clone());
    parts.directory.fitness.conditions().should_step_down(led, PartitionName::kind_of(&name))
}

/// The voters in sync that would lead better. `ahead` are those that do what this stuck replica does not. A drained
/// node counts only if this one cannot serve, and there is no other.
fn successors(
    parts: &NodeParts,
    cell: &GroupCell,
    (led, retiring): (&Leadership, &Retiring),
    ahead: &[NodeId],
) -> Vec<NodeId> {
    let name = cell.with_status(|status| status.name.clone());
    let (kind, conditions) = (PartitionName::kind_of(&name), parts.directory.fitness.conditions());
    // A vote needs the log. Without a majority that can store one, nobody would lead, and nobody serve reads.
    let voters = Vec::from_iter(led.voters());
    let can_vote =
        led.voters().filter(|node| *node != parts.node && conditions.could_lead(*node, ""));
    let is_stalled = parts.log_stall(parts.clock.now()) >= parts.election_timeout();
    if is_stalled && 2 * can_vote.count() <= voters.len() {
        return Vec::new();
    }
    let is_better = |node: &NodeId| match ahead.is_empty() {
        true => conditions.does_better(*node, kind, &voters),
        false => ahead.contains(node) && conditions.could_lead(*node, kind),
    };
    let better = || led.in_sync().filter(|node| *node != parts.node).filter(is_better);
    let members = Vec::from_iter(better().filter(|node| !retiring.contains_key(node)));
    let serves = ahead.is_empty() && conditions.could_lead(parts.node, kind);
    if serves || !members.is_empty() {
        return members;
    }
    better().filter(|node| retiring.get(node) == Some(&NodeState::Draining)).collect()
}

/// The node to which a leader that has to go hands over: `to`, or another desired voter if that one is impaired. `None` if this
/// node is only drained, and no other could serve.
pub(super) fn sound_successor(parts: &NodeParts, group: GroupId, to: NodeId) -> Option<NodeId> {
    let desired = parts.registry_view().newest().and_then(|it| it.assignment(group));
    let (Some(desired), Some(cell), Some(led)) =
        (desired, parts.directory.group(group), parts.directory.leaders.of(group))
    else {
        return Some(to);
    };
    let (name, retiring) = (cell.with_status(|status| status.name.clone()), retiring_nodes(parts));
    let conditions = parts.directory.fitness.conditions();
    let could_lead = |node| conditions.could_lead(node, PartitionName::kind_of(&name));
    // A node of an earlier release says nothing.
    if !conditions.reaches(to) || could_lead(to) && conditions.keeps_up(to) {
        return Some(to);
    }
    let is_able = |node: &NodeId| {
        *node != parts.node
            && desired.voters.contains(node)
            && !retiring.contains_key(node)
            && could_lead(*node)
    };
    let able = Vec::from_iter(led.in_sync().filter(is_able));
    let sound = able.iter().copied().find(|node| conditions.keeps_up(*node));
    // Only a survey tells which replicas a node bypasses, so each attempt has another target.
    let attempt = parts.clock.now().since_start().as_secs() as usize;
    let may_stay = desired.voters.contains(&parts.node) && could_lead(parts.node);
    sound.or_else(|| Some(able[attempt.checked_rem(able.len())?])).or((!may_stay).then_some(to))
}

fn retiring_nodes(parts: &NodeParts) -> Retiring {
    let states = parts.directory.elsewhere.nodes().into_iter().map(|(node, it)| (node, it.state));
    states.filter(|(_, state)| *state != NodeState::Member).collect()
}
