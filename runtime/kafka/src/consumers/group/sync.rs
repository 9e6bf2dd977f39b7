//! The second half of a rebalance: the leader's assignments are stored, and each member gets its own.
//!
//! Promise: a generation has one set of assignments, the first that its leader sent.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Group, Identity, Output, Phase, Step, Stored, Ticket};
use crate::protocol::ErrorCode;
use crate::protocol::sync_group::{SyncGroupRequest, SyncGroupResponse};

impl Group {
    /// Answers at once, or when the leader's assignments are stored.
    pub fn sync(&mut self, ticket: Ticket, request: &SyncGroupRequest, step: &mut Step) {
        if let Err(error) = self.admit_sync(ticket, request, step) {
            step.refuse_sync(Some(ticket), error);
        }
        self.recount();
    }

    fn admit_sync(
        &mut self,
        ticket: Ticket,
        request: &SyncGroupRequest,
        step: &mut Step,
    ) -> Result<(), ErrorCode> {
        let differs = |sent: &Option<String>, own| sent.as_ref().is_some_and(|sent| sent != own);
        let is_inconsistent = differs(&request.protocol_type, &self.protocol_type)
            || differs(&request.protocol_name, &self.protocol);
        let (phase, instance_id) = (self.phase, request.group_instance_id.as_deref());
        let who = Identity { member_id: &request.member_id, instance_id };
        let member = self.current_member(who, request.generation_id)?;
        if is_inconsistent {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        if phase == Phase::PreparingRebalance {
            return Err(ErrorCode::REBALANCE_IN_PROGRESS);
        }
        member.owes_sync = false;
        step.refuse_sync(member.syncing.replace(ticket), ErrorCode::REBALANCE_IN_PROGRESS);
        if self.members.values().all(|member| !member.owes_sync) {
            self.deadline = None;
        }
        if phase == Phase::Stable {
            self.answer_syncs(step);
        } else if request.member_id == self.leader && !self.is_assigned {
            self.assign(request, step);
        }
        Ok(())
    }

    /// Members that the leader has left out get an empty assignment.
    fn assign(&mut self, request: &SyncGroupRequest, step: &mut Step) {
        let known =
            request.assignments.iter().filter(|it| self.members.contains_key(&it.member_id));
        let assignments: BTreeMap<_, _> = known.map(|it| (&it.member_id, &it.assignment)).collect();
        if !self.has_room_for(assignments.values().map(|it| it.len()).sum(), step) {
            self.refuse_syncs(ErrorCode::GROUP_MAX_SIZE_REACHED, step);
            return self.rebalance(step);
        }
        for (id, member) in &mut self.members {
            // A slice would keep the whole request in memory.
            let copy = assignments.get(id).map(|it| Bytes::copy_from_slice(it));
            member.stored.assignment = copy.unwrap_or_default();
        }
        self.is_assigned = true;
        self.store(Stored::Assignments { generation: self.generation }, step);
    }

    pub(super) fn on_assignments_stored(&mut self, generation: i32, step: &mut Step) {
        if (self.phase, self.generation) == (Phase::CompletingRebalance, generation) {
            self.phase = Phase::Stable;
            self.answer_syncs(step);
        }
    }

    fn answer_syncs(&mut self, step: &mut Step) {
        for member in self.members.values_mut() {
            let Some(ticket) = member.syncing.take() else { continue };
            member.hear(step.now);
            let response = SyncGroupResponse {
                protocol_type: Some(self.protocol_type.clone()),
                protocol_name: Some(self.protocol.clone()),
                assignment: member.stored.assignment.clone(),
                ..SyncGroupResponse::default()
            };
            step.outputs.push(Output::Synced(ticket, response));
        }
    }

    pub(super) fn refuse_syncs(&mut self, error: ErrorCode, step: &mut Step) {
        for member in self.members.values_mut().filter(|member| member.syncing.is_some()) {
            member.hear(step.now);
            step.refuse_sync(member.syncing.take(), error);
        }
    }
}
