//! Messages to the log writer and the state flusher, and their answers.

use std::sync::Arc;

use actix::Recipient;
use polyraft_core::ids::{GroupId, Incarnation, LogIndex, ReadyNumber};
use polyraft_core::ports::{GroupAppend, GroupState, RestoredLog, StateFlush, StorageError};
use polyraft_core::time::Moment;
use tokio::sync::oneshot;

use crate::runtime::address::Receives;
use crate::runtime::mailbox::messages;

messages!(Appends, AppendPersisted, CreateGroup, Restore, Flush, Flushed, OpenState, RemoveState);

/// Command from the groups of a shard: make the readies of one turn durable. A fact by its credits: a group has a
/// bounded number of unpersisted readies, so the mailbox cannot fill.
pub struct Appends(pub Vec<Append>);

/// One ready of one group.
pub struct Append {
    /// What to write; its entries are never copied on the way.
    pub append: GroupAppend,
    /// The group actor's incarnation, given back.
    pub incarnation: Incarnation,
    /// The ready that this append belongs to; ascending within one incarnation.
    pub number: ReadyNumber,
    /// Gets the [`AppendPersisted`].
    pub done: Arc<dyn Receives<AppendPersisted>>,
}

/// Fact from the log writer to a group, at most one per group and commit: durable up to here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendPersisted {
    /// The group.
    pub group: GroupId,
    /// The incarnation that sent the append.
    pub incarnation: Incarnation,
    /// Every ready up to and including this one is durable.
    pub upto: ReadyNumber,
    /// Since when.
    pub at: Moment,
}

/// Command from the supervisor: create a group durably. One per creation in progress.
#[derive(Debug)]
pub struct CreateGroup {
    /// With `create` set; usually also the first hard state and configuration.
    pub append: GroupAppend,
    /// Answered after the sync; dropped if the writer dies first or the store refuses the group.
    pub reply: oneshot::Sender<Result<(), StorageError>>,
}

/// Command from the supervisor: read a group's durable log. Served behind every append that was
/// queued before it, so that a rebuilt group sees all that its earlier incarnation wrote.
#[derive(Debug)]
pub struct Restore {
    /// The group.
    pub group: GroupId,
    /// Entries up to and including this one are not wanted.
    pub applied: LogIndex,
    /// Answered in turn; dropped if the writer dies first.
    pub reply: oneshot::Sender<Result<RestoredLog, StorageError>>,
}

/// Command from an applier: make a frozen buffer durable. Each group has at most one outstanding.
#[derive(Debug)]
pub struct Flush {
    /// The buffer.
    pub flush: StateFlush,
    /// Gets the [`Flushed`].
    pub done: Recipient<Flushed>,
}

/// Fact from the state flusher to an applier, one per [`Flush`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flushed {
    /// The group.
    pub group: GroupId,
    /// The applied index that the durable state has reached.
    pub applied: LogIndex,
}

/// Command from the supervisor, once an earlier incarnation's applier is down: open a group's state.
pub struct OpenState {
    /// The group.
    pub group: GroupId,
    /// Answered in turn; dropped if the flusher dies first.
    pub reply: oneshot::Sender<Result<Box<dyn GroupState>, StorageError>>,
}

/// Command from the supervisor, once the group's actors are down: delete the group's state.
#[derive(Debug)]
pub struct RemoveState {
    /// The group.
    pub group: GroupId,
    /// Answered once nothing is left; dropped if the flusher dies first.
    pub reply: oneshot::Sender<Result<(), StorageError>>,
}
