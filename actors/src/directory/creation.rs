//! Creation: the command that gives a node its replica of a group.

use std::sync::Arc;

use crate::directory::GroupCell;
use crate::messages::disk::CreateGroup;
use crate::runtime::mailbox::messages;

messages!(CreateAndStart);

/// Command from the node: create a group durably, and start it. One per creation in progress.
pub struct CreateAndStart {
    /// The group, as it is first written.
    pub create: CreateGroup,
    /// Its cell, already in the directory.
    pub cell: Arc<GroupCell>,
    /// Decides whether the request outlives a wait or a failed write.
    pub asked_by: AskedBy,
}

/// Who asks for a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AskedBy {
    /// The configuration, which asks again at every start.
    Configuration,
    /// The program: if the group has to wait, that is written down.
    Program,
    /// The bootstrapper, which promised it: it is tried until it succeeds.
    Founder,
    /// The registry, whose reconciler asks again.
    Registry,
}
