//! Table: the groups of one coordinator in memory, with their timers, their waiting calls and their queue of commands.
//!
//! Promise: a command is queued in the same call that decides on it, so the log has the order of the decisions. Dropping the
//! table drops the senders of all waiting calls.
//! Not here: the clock and the log (`coordinator`).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use polyraft::Response;
use tokio::sync::oneshot::{self, Receiver, Sender};

use super::commands::{Change, DeleteGroup};
use super::gauges::{self, GroupCount};
use super::group::{Group, Identity, Join, Output, Phase, Step, Stored, Ticket};
use super::limits::{PARTITION_BYTES_MAX, QUEUE_BYTES_MAX, WRITE_BYTES_MAX};
use crate::protocol::ErrorCode;
use crate::protocol::join_group::JoinGroupResponse;
use crate::protocol::sync_group::{SyncGroupRequest, SyncGroupResponse};
use crate::warning_limit::WarningLimit;

/// Counted for each group and each queued command, beside their own bytes.
const OVERHEAD_BYTES: usize = 512;
/// New groups leave the last quarter to the existing ones, whose assignments come and go with each rebalance.
const NEW_GROUPS_BYTES_MAX: usize = PARTITION_BYTES_MAX / 4 * 3;

#[derive(Debug, Default)]
pub struct Table {
    initial_delay: Duration,
    groups: BTreeMap<Arc<str>, Entry>,
    bytes: usize,
    timers: BTreeSet<(Instant, Arc<str>)>,
    /// The last ticket or serial number that was given out.
    last_number: u64,
    joins: BTreeMap<Ticket, Sender<JoinGroupResponse>>,
    syncs: BTreeMap<Ticket, Sender<SyncGroupResponse>>,
    queue: VecDeque<Write>,
    queue_bytes: usize,
    /// When the log last told of a group that did not fit.
    full_warnings: WarningLimit<60>,
}

/// A command, and what waits for it.
#[derive(Debug)]
pub struct Write {
    pub command: Bytes,
    waiter: Waiter,
}

#[derive(Debug)]
enum Waiter {
    Call(Sender<Response>),
    Group { id: Arc<str>, serial: u64, why: Stored },
}

#[derive(Debug)]
struct Entry {
    id: Arc<str>,
    /// Tells it from a deleted group with the same id.
    serial: u64,
    group: Group,
    /// It has rows, or commands for them are queued.
    is_stored: bool,
    /// It was stored or has committed since the last sweep.
    is_used: bool,
    count: GroupCount,
}

impl Table {
    pub fn new(initial_delay: Duration) -> Self {
        Self { initial_delay, ..Self::default() }
    }

    /// Adds a stored group, whatever the limits say.
    pub fn restore(&mut self, id: &str, group: Group) {
        self.insert(id, group).is_stored = true;
    }

    pub fn group(&self, id: &str) -> Option<&Group> {
        self.groups.get(id).map(|entry| &entry.group)
    }

    pub fn groups(&self) -> impl Iterator<Item = (&Arc<str>, &Group)> {
        self.groups.iter().map(|(id, entry)| (id, &entry.group))
    }

    pub fn join(
        &mut self,
        id: &str,
        join: Join,
        is_disk_full: bool,
        now: Instant,
    ) -> Result<Receiver<JoinGroupResponse>, ErrorCode> {
        self.check_queue()?;
        if !self.groups.contains_key(id) {
            if !join.is_id_fresh {
                return Err(ErrorCode::UNKNOWN_MEMBER_ID);
            }
            self.create(id, is_disk_full)?;
        }
        let (ticket, (sender, receiver)) = (Ticket(self.next_number()), oneshot::channel());
        self.joins.insert(ticket, sender);
        self.step(id, now, |group, step| group.join(ticket, join, step));
        Ok(receiver)
    }

    pub fn sync(
        &mut self,
        request: &SyncGroupRequest,
        now: Instant,
    ) -> Result<Receiver<SyncGroupResponse>, ErrorCode> {
        self.check_queue()?;
        self.group(&request.group_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let (ticket, (sender, receiver)) = (Ticket(self.next_number()), oneshot::channel());
        self.syncs.insert(ticket, sender);
        self.step(&request.group_id, now, |group, step| group.sync(ticket, request, step));
        Ok(receiver)
    }

    /// Feeds one input to a group, and acts on its outputs. `None` if there is no such group.
    pub fn step<T>(
        &mut self,
        id: &str,
        now: Instant,
        input: impl FnOnce(&mut Group, &mut Step) -> T,
    ) -> Option<T> {
        let entry = self.groups.get_mut(id)?;
        let room_bytes = PARTITION_BYTES_MAX.saturating_sub(self.bytes);
        let mut step =
            Step { now, initial_delay: self.initial_delay, room_bytes, outputs: Vec::new() };
        let (bytes, wake) = (entry.group.bytes(), entry.group.wake());
        let result = input(&mut entry.group, &mut step);
        self.bytes = self.bytes - bytes + entry.group.bytes();
        if wake != entry.group.wake() {
            wake.map(|at| self.timers.remove(&(at, entry.id.clone())));
            self.timers.extend(entry.group.wake().map(|at| (at, entry.id.clone())));
        }
        entry.count.set(entry.group.phase());
        if step.outputs.iter().any(|output| matches!(output, Output::Store(..))) {
            (entry.is_stored, entry.is_used) = (true, true);
        }
        let (id, serial) = (entry.id.clone(), entry.serial);
        if !entry.is_stored && entry.group.is_vacant() {
            self.remove(&id);
        }
        step.outputs.into_iter().for_each(|output| self.dispatch(&id, serial, output));
        Some(result)
    }

    /// Queues a commit if the client may make it. One from outside any group creates the group.
    pub fn commit(
        &mut self,
        id: &str,
        (who, generation): (Identity<'_>, i32),
        (command, is_in_transaction): (Bytes, bool),
        is_disk_full: bool,
        now: Instant,
    ) -> Result<Receiver<Response>, ErrorCode> {
        self.check_queue()?;
        if generation < 0 && !self.groups.contains_key(id) {
            self.create(id, is_disk_full)?;
        }
        let entry = self.groups.get_mut(id).ok_or(ErrorCode::ILLEGAL_GENERATION)?;
        match is_in_transaction {
            true => entry.group.admit_transaction(who, generation)?,
            false => entry.group.admit_commit(who, generation, now)?,
        }
        (entry.is_stored, entry.is_used) = (true, true);
        self.write(command)
    }

    /// Forgets an empty group, and queues the removal of its rows.
    pub fn delete(&mut self, id: &str, how: DeleteGroup) -> Result<Receiver<Response>, ErrorCode> {
        if self.group(id).ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?.phase() != Phase::Empty {
            return Err(ErrorCode::NON_EMPTY_GROUP);
        }
        let written = self.write(Change::DeleteGroup(how).of(id))?;
        self.remove(id);
        Ok(written)
    }

    /// Whether a group is vacant, and was not written to since [`Table::mark_unused`].
    pub fn is_unused(&self, id: &str) -> bool {
        self.groups.get(id).is_some_and(|entry| !entry.is_used && entry.group.is_vacant())
    }

    /// Whether new groups will soon find no room.
    pub fn is_crowded(&self) -> bool {
        self.bytes >= NEW_GROUPS_BYTES_MAX / 2
    }

    pub fn mark_unused(&mut self) {
        self.groups.values_mut().for_each(|entry| entry.is_used = false);
    }

    /// Queues a command.
    pub fn write(&mut self, command: Bytes) -> Result<Receiver<Response>, ErrorCode> {
        self.check_queue()?;
        let (sender, receiver) = oneshot::channel();
        self.enqueue(Write { command, waiter: Waiter::Call(sender) });
        Ok(receiver)
    }

    pub fn has_writes(&self) -> bool {
        !self.queue.is_empty()
    }

    /// The oldest commands: as many as one entry of the log takes.
    pub fn take_writes(&mut self) -> Vec<Write> {
        let (mut writes, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.queue.front().map(Write::bytes)
            && (writes.is_empty() || bytes + next <= WRITE_BYTES_MAX)
        {
            bytes += next;
            writes.extend(self.queue.pop_front());
        }
        self.queue_bytes -= bytes;
        writes
    }

    /// A command was applied.
    pub fn on_written(&mut self, write: Write, response: Response, now: Instant) {
        match write.waiter {
            Waiter::Call(sender) => drop(sender.send(response)),
            Waiter::Group { id, serial, why } => {
                if self.groups.get(&id).is_some_and(|entry| entry.serial == serial) {
                    self.step(&id, now, |group, step| group.on_stored(why, step));
                }
            }
        }
    }

    /// When to call [`Table::on_time`].
    pub fn wake(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Serves the one group whose timer is first, if it is due.
    pub fn on_time(&mut self, now: Instant) {
        if let Some((_, id)) = self.timers.first().filter(|(at, _)| *at <= now).cloned() {
            self.step(&id, now, Group::on_time);
        }
    }

    fn dispatch(&mut self, id: &Arc<str>, serial: u64, output: Output) {
        match output {
            Output::Joined(ticket, answer) => {
                self.joins.remove(&ticket).map(|sender| sender.send(answer).is_ok());
            }
            Output::Synced(ticket, answer) => {
                self.syncs.remove(&ticket).map(|sender| sender.send(answer).is_ok());
            }
            Output::Store(membership, why) => {
                let (generation, members) = (membership.generation, membership.members.len());
                tracing::debug!(group = &**id, generation, members, "storing a consumer group");
                let waiter = Waiter::Group { id: id.clone(), serial, why };
                self.enqueue(Write { command: Change::Store(membership).of(id), waiter });
            }
            Output::Rebalanced => gauges::count_rebalances(1),
        }
    }

    fn create(&mut self, id: &str, is_disk_full: bool) -> Result<(), ErrorCode> {
        if is_disk_full {
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        if self.bytes >= NEW_GROUPS_BYTES_MAX {
            if self.full_warnings.allows() {
                let (refused, groups, bytes) = (id, self.groups.len(), self.bytes);
                tracing::warn!(
                    refused,
                    groups,
                    bytes,
                    "a coordinator takes no new consumer groups: delete unused ones with kafka-consumer-groups"
                );
            }
            return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
        }
        self.insert(id, Group::default());
        Ok(())
    }

    fn insert(&mut self, id: &str, group: Group) -> &mut Entry {
        let (id, serial) = (Arc::<str>::from(id), self.next_number());
        self.bytes += OVERHEAD_BYTES + id.len() + group.bytes();
        self.timers.extend(group.wake().map(|at| (at, id.clone())));
        let count = GroupCount::new(group.phase());
        let entry =
            Entry { id: id.clone(), serial, group, is_stored: false, is_used: false, count };
        self.groups.entry(id).or_insert(entry)
    }

    fn remove(&mut self, id: &str) {
        let Some(Entry { id, group, .. }) = self.groups.remove(id) else { return };
        self.bytes -= OVERHEAD_BYTES + id.len() + group.bytes();
        group.wake().map(|at| self.timers.remove(&(at, id)));
    }

    /// Clients wait after this code, and call the same coordinator again.
    fn check_queue(&self) -> Result<(), ErrorCode> {
        let has_room = self.queue_bytes < QUEUE_BYTES_MAX;
        has_room.then_some(()).ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }

    fn enqueue(&mut self, write: Write) {
        self.queue_bytes += write.bytes();
        self.queue.push_back(write);
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

impl Write {
    fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.command.len()
    }
}
