//! Group: the rebalance protocol of one consumer group, without I/O.
//!
//! ```text
//! Empty ─join→ PreparingRebalance ─all joined, or timeout→ CompletingRebalance ─assignments stored→ Stable
//!   ↑─no member is left─┘ ↑───────────a member joins, changes, leaves or expires───────┴───────────────┘
//! ```
//!
//! Promise: every [`Ticket`] gets exactly one answer, and no member learns an assignment before it is stored.
//! Not here: failed writes. The coordinator then drops all its groups, and loads them again.
//! Source: Kafka's classic group protocol, with KIP-62, KIP-134, KIP-345, KIP-394 and KIP-429.

mod join;
mod member;
pub mod member_id;
mod subscription;
mod sync;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use polyraft_service::mutation::Mutation;

pub use self::join::Join;
use self::member::{Member, bytes_of, millis};
use super::limits::GROUP_BYTES_MAX;
use super::rows::Membership;
use crate::protocol::ErrorCode;
use crate::protocol::describe_groups::{DescribedGroup, DescribedGroupMember};
use crate::protocol::join_group::JoinGroupResponse;
use crate::protocol::sync_group::SyncGroupResponse;

/// Counted for each id that waits for its member's second JoinGroup, beside its length.
const PENDING_BYTES: usize = 64;

/// Names a JoinGroup or SyncGroup until it is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// Kafka's states of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Phase {
    #[default]
    Empty,
    PreparingRebalance,
    CompletingRebalance,
    Stable,
}

/// The circumstances of one input, and what follows from it.
#[derive(Debug)]
pub struct Step {
    pub now: Instant,
    /// How long an empty group waits for more members.
    pub initial_delay: Duration,
    /// By how much the coordinator's groups may still grow.
    pub room_bytes: usize,
    pub outputs: Vec<Output>,
}

#[derive(Debug, PartialEq)]
pub enum Output {
    Joined(Ticket, JoinGroupResponse),
    Synced(Ticket, SyncGroupResponse),
    /// Replicate this, and then call [`Group::on_stored`].
    Store(Membership, Stored),
    /// A generation with members has begun.
    Rebalanced,
}

/// Why a generation was stored.
#[derive(Debug, Clone, PartialEq)]
pub enum Stored {
    Emptied,
    Assignments {
        generation: i32,
    },
    /// A static member has restarted. Its answer names `leader`: the earlier one if the member would otherwise assign anew.
    Replacement {
        member_id: String,
        leader: String,
    },
}

/// The member that a request names as its sender.
#[derive(Debug, Clone, Copy)]
pub struct Identity<'a> {
    pub member_id: &'a str,
    pub instance_id: Option<&'a str>,
}

#[derive(Debug, Default)]
pub struct Group {
    phase: Phase,
    generation: i32,
    protocol_type: String,
    protocol: String,
    leader: String,
    members: BTreeMap<String, Member>,
    /// Ids that were given out with MEMBER_ID_REQUIRED, and when they lapse.
    pending: BTreeMap<String, Instant>,
    /// The end of the time to join while a rebalance is prepared, and of the time to sync afterwards.
    deadline: Option<Instant>,
    /// Set while the first rebalance after Empty waits for more members.
    delay: Option<join::Delay>,
    /// The leader's assignments for this generation have arrived.
    is_assigned: bool,
    bytes: usize,
    wake: Option<Instant>,
}

impl Phase {
    pub const ALL: [Self; 4] =
        [Self::Empty, Self::PreparingRebalance, Self::CompletingRebalance, Self::Stable];

    /// As Kafka spells it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

impl Group {
    /// A stored generation, whose members all get a full session from `now` on.
    pub fn restore(membership: Membership, now: Instant) -> Self {
        let Membership { generation, protocol_type, protocol, leader, members } = membership;
        let phase = if members.is_empty() { Phase::Empty } else { Phase::Stable };
        let restore = |stored| Member { is_restored: true, ..Member::new(stored, now) };
        let members = members.into_iter().map(|it| (it.id.clone(), restore(it))).collect();
        let mut group =
            Self { phase, generation, protocol_type, protocol, leader, members, ..Self::default() };
        group.recount();
        group
    }

    pub fn phase(&self) -> Phase {
        self.phase
    }

    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    pub fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// Whether it has no members, and expects none.
    pub fn is_vacant(&self) -> bool {
        self.members.is_empty() && self.pending.is_empty()
    }

    /// What it counts against the limits.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// When to call [`Group::on_time`]. Heartbeats do not move it, so the call may find nothing to do.
    pub fn wake(&self) -> Option<Instant> {
        self.wake
    }

    pub fn heartbeat(&mut self, who: Identity<'_>, generation: i32, now: Instant) -> ErrorCode {
        match self.current_member(who, generation).map(|member| member.hear(now)) {
            Err(error) => error,
            Ok(()) if self.phase == Phase::PreparingRebalance => ErrorCode::REBALANCE_IN_PROGRESS,
            Ok(()) => ErrorCode::NONE,
        }
    }

    /// Whether this client may commit offsets now. A member's commit counts as a heartbeat.
    pub fn admit_commit(
        &mut self,
        who: Identity<'_>,
        generation: i32,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        if generation < 0 && self.phase == Phase::Empty || Mutation::GenerationIgnored.is_on() {
            return Ok(());
        }
        let is_completing = self.phase == Phase::CompletingRebalance;
        let member = self.current_member(who, generation)?;
        if is_completing {
            return Err(ErrorCode::REBALANCE_IN_PROGRESS);
        }
        member.hear(now);
        Ok(())
    }

    /// The same for a producer, which may not know its consumer. Source: KIP-447.
    pub fn admit_transaction(
        &mut self,
        who: Identity<'_>,
        generation: i32,
    ) -> Result<(), ErrorCode> {
        match generation < 0 && who.member_id.is_empty() && who.instance_id.is_none() {
            true => Ok(()),
            false => self.current_member(who, generation).map(drop),
        }
    }

    /// Removes members with one rebalance for all, and returns a code for each. An instance id alone names a static member.
    pub fn leave(&mut self, leaving: &[Identity<'_>], step: &mut Step) -> Vec<ErrorCode> {
        let before = self.members.len();
        let outcomes = leaving.iter().map(|who| self.remove_leaving(*who, step));
        let codes = outcomes.map(|outcome| outcome.err().unwrap_or(ErrorCode::NONE)).collect();
        self.after_removals(before, step);
        self.recount();
        codes
    }

    /// Acts on the timers that have run out.
    pub fn on_time(&mut self, step: &mut Step) {
        let (now, before) = (step.now, self.members.len());
        self.pending.retain(|_, lapses| *lapses > now);
        self.remove_all(|member| member.expiry().is_some_and(|at| at <= now), step);
        self.after_removals(before, step);
        if self.deadline.take_if(|deadline| *deadline <= now).is_some() {
            if self.phase == Phase::PreparingRebalance {
                self.on_join_deadline(step);
            } else {
                let before = self.members.len();
                self.remove_all(|member| member.owes_sync, step);
                self.after_removals(before, step);
            }
        }
        self.recount();
    }

    /// An [`Output::Store`] is applied.
    pub fn on_stored(&mut self, stored: Stored, step: &mut Step) {
        match stored {
            Stored::Emptied => {}
            Stored::Assignments { generation } => self.on_assignments_stored(generation, step),
            Stored::Replacement { member_id, leader } => self.on_replaced(&member_id, leader, step),
        }
        self.recount();
    }

    /// The topics that members subscribe to; `None` if that is unknown.
    pub fn subscribed_topics(&self) -> Option<BTreeSet<String>> {
        if !self.members.is_empty() && !self.is_of_consumers() {
            return None;
        }
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            topics.extend(subscription::topics(member.metadata(&self.protocol)?)?);
        }
        Some(topics.into_iter().map(str::to_owned).collect())
    }

    /// Whether its members are consumers, as opposed to Kafka Connect's workers, for example.
    pub fn is_of_consumers(&self) -> bool {
        self.protocol_type == "consumer"
    }

    /// Protocol, metadata and assignments show only while the group is stable.
    pub fn describe(&self) -> DescribedGroup {
        let protocol = (self.phase == Phase::Stable).then_some(&self.protocol);
        let describe = |member: &Member| DescribedGroupMember {
            member_id: member.stored.id.clone(),
            group_instance_id: member.stored.instance_id.clone(),
            client_id: member.stored.client_id.clone(),
            client_host: member.stored.client_host.clone(),
            member_metadata: protocol
                .and_then(|it| member.metadata(it).cloned())
                .unwrap_or_default(),
            member_assignment: protocol
                .map(|_| member.stored.assignment.clone())
                .unwrap_or_default(),
        };
        DescribedGroup {
            group_state: self.phase.name().to_owned(),
            protocol_type: self.protocol_type.clone(),
            protocol_data: protocol.cloned().unwrap_or_default(),
            members: self.members.values().map(describe).collect(),
            ..DescribedGroup::default()
        }
    }

    fn member(&mut self, who: Identity<'_>) -> Result<&mut Member, ErrorCode> {
        let own = self.members.get(who.member_id).and_then(|it| it.stored.instance_id.as_deref());
        if let Some(claimed) = who.instance_id.filter(|claimed| own != Some(claimed)) {
            let holder = self.static_member(claimed).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
            // An earlier coordinator gave this id to the holder's successor, in a rebalance that it never stored. Fencing
            // would end that consumer, which can simply join again.
            let is_lost =
                holder.is_restored && member_id::is_later(who.member_id, &holder.stored.id);
            return Err(if is_lost {
                ErrorCode::UNKNOWN_MEMBER_ID
            } else {
                ErrorCode::FENCED_INSTANCE_ID
            });
        }
        self.members.get_mut(who.member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)
    }

    fn current_member(
        &mut self,
        who: Identity<'_>,
        generation: i32,
    ) -> Result<&mut Member, ErrorCode> {
        let is_current = generation == self.generation;
        let member = self.member(who)?;
        is_current.then_some(member).ok_or(ErrorCode::ILLEGAL_GENERATION)
    }

    fn static_member(&self, instance_id: &str) -> Option<&Member> {
        self.members.values().find(|it| it.stored.instance_id.as_deref() == Some(instance_id))
    }

    fn remove_leaving(&mut self, who: Identity<'_>, step: &mut Step) -> Result<(), ErrorCode> {
        if self.pending.remove(who.member_id).is_some() {
            return Ok(());
        }
        let id = match who.instance_id {
            Some(instance_id) if who.member_id.is_empty() => self
                .static_member(instance_id)
                .ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?
                .stored
                .id
                .clone(),
            _ => self.member(who)?.stored.id.clone(),
        };
        self.remove(&id, ErrorCode::UNKNOWN_MEMBER_ID, step);
        Ok(())
    }

    fn remove_all(&mut self, is_gone: impl Fn(&Member) -> bool, step: &mut Step) {
        let gone = self.members.values().filter(|it| is_gone(it)).map(|it| it.stored.id.clone());
        for id in gone.collect::<Vec<_>>() {
            self.remove(&id, ErrorCode::UNKNOWN_MEMBER_ID, step);
        }
    }

    /// Takes a member out, and answers its waiting calls with `error`.
    fn remove(&mut self, id: &str, error: ErrorCode, step: &mut Step) -> Option<Member> {
        let mut member = self.members.remove(id)?;
        if self.leader == id {
            self.leader = self.members.keys().next().cloned().unwrap_or_default();
        }
        let told_id = if error == ErrorCode::UNKNOWN_MEMBER_ID { "" } else { id };
        step.refuse_join(member.joining.take(), error, told_id);
        step.refuse_sync(member.syncing.take(), error);
        Some(member)
    }

    fn after_removals(&mut self, members_before: usize, step: &mut Step) {
        if self.members.len() < members_before {
            self.rebalance(step);
        } else {
            self.complete_join_if_ready(step);
        }
    }

    fn store(&self, why: Stored, step: &mut Step) {
        let membership = Membership {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: self.members.values().map(|it| it.stored.clone()).collect(),
        };
        step.outputs.push(Output::Store(membership, why));
    }

    fn rebalance_timeout(&self) -> Duration {
        millis(self.members.values().map(|it| it.stored.rebalance_timeout_ms).max().unwrap_or(0))
    }

    fn has_room_for(&self, bytes: usize, step: &Step) -> bool {
        bytes <= step.room_bytes.min(GROUP_BYTES_MAX.saturating_sub(self.bytes))
    }

    /// Ends every input but heartbeats and commits, which must not take longer in a large group.
    fn recount(&mut self) {
        let members = self.members.values().map(|it| bytes_of(&it.stored));
        let pending = self.pending.keys().map(|id| PENDING_BYTES + id.len());
        self.bytes = self.protocol_type.len() + members.chain(pending).sum::<usize>();
        let expiries = self.members.values().filter_map(Member::expiry);
        self.wake = expiries.chain(self.pending.values().copied()).chain(self.deadline).min();
        self.check_invariants();
    }

    fn check_invariants(&self) {
        let (phase, mut members) = (self.phase, self.members.values());
        debug_assert!(phase != Phase::Empty || self.members.is_empty(), "members in {phase:?}");
        let has_leader = self.members.contains_key(&self.leader);
        let is_formed = matches!(phase, Phase::CompletingRebalance | Phase::Stable);
        debug_assert!(!is_formed || has_leader, "no member leads in {phase:?}");
        debug_assert!(
            phase == Phase::CompletingRebalance || members.all(|it| it.syncing.is_none()),
            "a SyncGroup waits in {phase:?}"
        );
        debug_assert!(self.pending.keys().all(|id| !self.members.contains_key(id)));
    }
}

impl Step {
    fn refuse_join(&mut self, ticket: Option<Ticket>, error_code: ErrorCode, member_id: &str) {
        let Some(ticket) = ticket else { return };
        let member_id = member_id.to_owned();
        let response = JoinGroupResponse { error_code, member_id, ..JoinGroupResponse::default() };
        self.outputs.push(Output::Joined(ticket, response));
    }

    fn refuse_sync(&mut self, ticket: Option<Ticket>, error_code: ErrorCode) {
        let response = SyncGroupResponse { error_code, ..SyncGroupResponse::default() };
        self.outputs.extend(ticket.map(|ticket| Output::Synced(ticket, response)));
    }
}
