//! The first half of a rebalance: members join, and the group picks a protocol and a leader.
//!
//! Promise: all members have a protocol in common.
//! Not here: assignments (`sync`).

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;

use super::member::{Member, bytes_of, millis};
use super::{Group, Identity, Output, Phase, Step, Stored, Ticket};
use crate::consumers::limits::MEMBERS_MAX;
use crate::consumers::rows::StoredMember;
use crate::protocol::ErrorCode;
use crate::protocol::join_group::{JoinGroupResponse, JoinGroupResponseMember};

/// How long a new member may wait for its first generation, as in Kafka.
const NEW_MEMBER_TIMEOUT: Duration = Duration::from_secs(300);
/// The shortest wait for static members of which none has joined. Their rebalance timeout may be 0.
const POSTPONEMENT_MIN: Duration = Duration::from_secs(1);

/// A JoinGroup.
#[derive(Debug)]
pub struct Join {
    /// Has a fresh id if the request had none.
    pub member: StoredMember,
    pub is_id_fresh: bool,
    /// From version 4 on, a dynamic member gets its id first and then joins again.
    pub is_id_required: bool,
    /// From version 9 on, a static leader that has restarted can be told that it leads (KIP-814).
    pub may_skip_assignment: bool,
    pub protocol_type: String,
}

/// The wait of a group that was empty.
#[derive(Debug)]
pub struct Delay {
    /// By how much it may still be prolonged.
    left: Duration,
    has_grown: bool,
}

impl Group {
    /// Answers at once, or when the rebalance has all its members.
    pub fn join(&mut self, ticket: Ticket, join: Join, step: &mut Step) {
        let sent_id = if join.is_id_fresh { String::new() } else { join.member.id.clone() };
        if let Err(error) = self.admit(ticket, join, step) {
            step.refuse_join(Some(ticket), error, &sent_id);
            // The rebalance may have waited only for this id.
            self.complete_join_if_ready(step);
        }
        self.recount();
    }

    fn admit(&mut self, ticket: Ticket, join: Join, step: &mut Step) -> Result<(), ErrorCode> {
        if !self.supports(&join) {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        let StoredMember { id, instance_id, .. } = &join.member;
        if !join.is_id_fresh {
            if instance_id.is_none() && self.pending.remove(id).is_some() {
                return self.add(ticket, join, step);
            }
            return self.rejoin(ticket, join, step);
        }
        if let Some(old) = instance_id.as_deref().and_then(|it| self.static_member(it)) {
            let old_id = old.stored.id.clone();
            return self.replace(&old_id, ticket, join, step);
        }
        if instance_id.is_some() || !join.is_id_required {
            return self.add(ticket, join, step);
        }
        self.check_room(&join.member, None, step)?;
        self.pending.insert(id.clone(), step.now + millis(join.member.session_timeout_ms));
        step.refuse_join(Some(ticket), ErrorCode::MEMBER_ID_REQUIRED, id);
        Ok(())
    }

    fn supports(&self, join: &Join) -> bool {
        let is_same_type = match self.phase {
            Phase::Empty => !join.protocol_type.is_empty(),
            _ => join.protocol_type == self.protocol_type,
        };
        is_same_type && join.member.protocols.iter().any(|it| self.is_common(&it.name))
    }

    fn is_common(&self, protocol: &str) -> bool {
        self.members.values().all(|member| member.metadata(protocol).is_some())
    }

    /// Whether `member` fits in, as one more or in the place of `old_id`.
    fn check_room(
        &self,
        member: &StoredMember,
        old_id: Option<&str>,
        step: &Step,
    ) -> Result<(), ErrorCode> {
        let old = old_id.and_then(|id| self.members.get(id)).map(|it| &it.stored);
        let old_bytes = old.map_or(0, |old| bytes_of(old) - old.assignment.len());
        let has_seat = old.is_some() || self.members.len() + self.pending.len() < MEMBERS_MAX;
        let fits = has_seat && self.has_room_for(bytes_of(member).saturating_sub(old_bytes), step);
        fits.then_some(()).ok_or(ErrorCode::GROUP_MAX_SIZE_REACHED)
    }

    fn add(&mut self, ticket: Ticket, join: Join, step: &mut Step) -> Result<(), ErrorCode> {
        self.check_room(&join.member, None, step)?;
        let id = join.member.id.clone();
        if self.members.is_empty() {
            (self.protocol_type, self.leader) = (join.protocol_type, id.clone());
        }
        if let Some(delay) = &mut self.delay {
            delay.has_grown = true;
        }
        let mut member = Member::new(join.member, step.now);
        (member.joining, member.is_new) = (Some(ticket), true);
        member.deadline = step.now + NEW_MEMBER_TIMEOUT;
        self.members.insert(id, member);
        self.rebalance(step);
        Ok(())
    }

    fn rejoin(&mut self, ticket: Ticket, join: Join, step: &mut Step) -> Result<(), ErrorCode> {
        let id = join.member.id.clone();
        let instance_id = join.member.instance_id.clone();
        let who = Identity { member_id: &id, instance_id: instance_id.as_deref() };
        let is_unchanged = self.member(who)?.stored.protocols == join.member.protocols;
        // A leader joins a stable group again when it wants to assign anew, as for added partitions.
        let has_missed_answer = match self.phase {
            Phase::CompletingRebalance => is_unchanged,
            Phase::Stable => is_unchanged && id != self.leader,
            Phase::Empty | Phase::PreparingRebalance => false,
        };
        if has_missed_answer {
            step.outputs.push(Output::Joined(ticket, self.joined(&id)));
            return Ok(());
        }
        self.check_room(&join.member, Some(&id), step)?;
        let member = self.member(who)?;
        let superseded = member.joining.replace(ticket);
        step.refuse_join(superseded, ErrorCode::REBALANCE_IN_PROGRESS, &id);
        member.stored.protocols = join.member.protocols;
        member.stored.session_timeout_ms = join.member.session_timeout_ms;
        member.stored.rebalance_timeout_ms = join.member.rebalance_timeout_ms;
        self.rebalance(step);
        Ok(())
    }

    /// A static member has restarted: it takes over its predecessor's assignment, and fences it.
    fn replace(
        &mut self,
        old_id: &str,
        ticket: Ticket,
        join: Join,
        step: &mut Step,
    ) -> Result<(), ErrorCode> {
        self.check_room(&join.member, Some(old_id), step)?;
        let (member_id, leader) = (join.member.id.clone(), self.leader.clone());
        let old = self.remove(old_id, ErrorCode::FENCED_INSTANCE_ID, step);
        let old = old.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if leader == old_id {
            self.leader.clone_from(&member_id);
        }
        let stored = StoredMember { assignment: old.stored.assignment, ..join.member };
        let member = Member { joining: Some(ticket), ..Member::new(stored, step.now) };
        self.members.insert(member_id.clone(), member);
        if self.phase == Phase::Stable && self.vote() == self.protocol {
            let leader = if join.may_skip_assignment { self.leader.clone() } else { leader };
            self.store(Stored::Replacement { member_id, leader }, step);
        } else {
            self.rebalance(step);
        }
        Ok(())
    }

    /// If a rebalance has begun meanwhile, the member stays joined and gets its answer from that.
    pub(super) fn on_replaced(&mut self, member_id: &str, leader: String, step: &mut Step) {
        let member = self.members.get_mut(member_id).filter(|_| self.phase == Phase::Stable);
        let Some(member) = member else { return };
        let Some(ticket) = member.joining.take() else { return };
        member.hear(step.now);
        let (skip_assignment, joined) = (leader == member_id, self.joined(member_id));
        let members = if skip_assignment { joined.members } else { Vec::new() };
        let response = JoinGroupResponse { leader, skip_assignment, members, ..joined };
        step.outputs.push(Output::Joined(ticket, response));
    }

    /// Begins a rebalance, or goes on with the one that is being prepared.
    pub(super) fn rebalance(&mut self, step: &mut Step) {
        let timeout = self.rebalance_timeout();
        match std::mem::replace(&mut self.phase, Phase::PreparingRebalance) {
            Phase::PreparingRebalance => {}
            Phase::Empty if !step.initial_delay.is_zero() => {
                let left = timeout.saturating_sub(step.initial_delay);
                self.delay = Some(Delay { left, has_grown: false });
                self.deadline = Some(step.now + step.initial_delay);
            }
            Phase::Empty | Phase::CompletingRebalance | Phase::Stable => {
                self.refuse_syncs(ErrorCode::REBALANCE_IN_PROGRESS, step);
                self.members.values_mut().for_each(|it| it.stored.assignment = Bytes::new());
                self.deadline = Some(step.now + timeout);
            }
        }
        self.complete_join_if_ready(step);
    }

    pub(super) fn complete_join_if_ready(&mut self, step: &mut Step) {
        if self.phase == Phase::PreparingRebalance
            && self.delay.is_none()
            && self.pending.is_empty()
            && self.members.values().all(|member| member.joining.is_some())
        {
            self.complete_join(step);
        }
    }

    pub(super) fn on_join_deadline(&mut self, step: &mut Step) {
        match self.delay.take() {
            Some(Delay { left, has_grown: true }) if !left.is_zero() => {
                let more = left.min(step.initial_delay);
                self.delay = Some(Delay { left: left - more, has_grown: false });
                self.deadline = Some(step.now + more);
            }
            _ => self.complete_join(step),
        }
    }

    /// Static members that have not joined stay until their session ends, and get an assignment.
    fn complete_join(&mut self, step: &mut Step) {
        self.remove_all(|it| it.joining.is_none() && it.stored.instance_id.is_none(), step);
        let mut candidates =
            self.members.get(&self.leader).into_iter().chain(self.members.values());
        let leader = candidates.find(|it| it.joining.is_some()).map(|it| it.stored.id.clone());
        if leader.is_none() && !self.members.is_empty() {
            self.deadline = Some(step.now + self.rebalance_timeout().max(POSTPONEMENT_MIN));
            return;
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.leader = leader.unwrap_or_default();
        self.protocol = self.vote();
        if self.members.is_empty() {
            (self.phase, self.deadline) = (Phase::Empty, None);
            self.store(Stored::Emptied, step);
        } else {
            self.announce_generation(step);
        }
    }

    fn announce_generation(&mut self, step: &mut Step) {
        (self.phase, self.is_assigned) = (Phase::CompletingRebalance, false);
        self.deadline = Some(step.now + self.rebalance_timeout());
        for member in self.members.values() {
            let answer = |ticket| Output::Joined(ticket, self.joined(&member.stored.id));
            step.outputs.extend(member.joining.map(answer));
        }
        for member in self.members.values_mut() {
            (member.joining, member.is_new, member.owes_sync) = (None, false, true);
            member.hear(step.now);
        }
        step.outputs.push(Output::Rebalanced);
    }

    /// Each member votes for its first protocol that all have. A tie keeps the current one, or else follows the leader.
    fn vote(&self) -> String {
        let Some(first) = self.members.get(&self.leader) else { return String::new() };
        let names = first.stored.protocols.iter().map(|it| it.name.as_str());
        let mut votes: Vec<_> = names.filter(|it| self.is_common(it)).map(|it| (it, 0)).collect();
        for member in self.members.values() {
            let mut offers = member.stored.protocols.iter();
            if let Some(choice) =
                offers.find_map(|it| votes.iter().position(|(name, _)| *name == it.name))
            {
                votes[choice].1 += 1;
            }
        }
        let winner =
            votes.iter().min_by_key(|(name, count)| (Reverse(*count), *name != self.protocol));
        winner.map(|(name, _)| (*name).to_owned()).unwrap_or_default()
    }

    fn joined(&self, member_id: &str) -> JoinGroupResponse {
        let listed = |member: &Member| JoinGroupResponseMember {
            member_id: member.stored.id.clone(),
            group_instance_id: member.stored.instance_id.clone(),
            metadata: member.metadata(&self.protocol).cloned().unwrap_or_default(),
        };
        let members =
            (member_id == self.leader).then(|| self.members.values().map(listed).collect());
        JoinGroupResponse {
            generation_id: self.generation,
            protocol_type: Some(self.protocol_type.clone()),
            protocol_name: Some(self.protocol.clone()),
            leader: self.leader.clone(),
            member_id: member_id.to_owned(),
            members: members.unwrap_or_default(),
            ..JoinGroupResponse::default()
        }
    }
}
