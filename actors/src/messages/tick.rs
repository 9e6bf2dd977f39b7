//! Messages to and from the tick.

use std::sync::Arc;
use std::time::Duration;

use actix::Recipient;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::time::Moment;

use crate::runtime::mailbox::messages;
use crate::runtime::next_tick::NextTick;

messages!(TickGroup, HeartbeatInterval, RegisterGroup, RegisterLink);

/// Command from the tick actor to a group, at each tick that it needs. Dropped and counted when the group's mailbox
/// is full; the next tick then takes its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TickGroup {
    /// Its number on this node.
    pub tick: u64,
    /// The time.
    pub now: Moment,
    /// Since the tick before; well above the interval after a pause of the process.
    pub gap: Duration,
}

/// Command from the tick actor to a link: send the heartbeats that were collected. Dropped and
/// counted when the link's mailbox is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatInterval {
    /// The time.
    pub now: Moment,
}

/// Command from a group that starts, or the supervisor: tick it. Replaces an earlier registration.
#[derive(Debug)]
pub struct RegisterGroup {
    /// The group.
    pub group: GroupId,
    /// Its actor.
    pub to: Recipient<TickGroup>,
    /// The ticks that it needs.
    pub next: Arc<NextTick>,
}

/// Command from a link that starts. Replaces an earlier registration; a link that is gone
/// unregisters itself by being gone.
#[derive(Debug)]
pub struct RegisterLink {
    /// The peer.
    pub peer: NodeId,
    /// The link's actor.
    pub to: Recipient<HeartbeatInterval>,
}
