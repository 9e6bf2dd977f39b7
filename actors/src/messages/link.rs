//! Messages to the actor of a link.

use polyraft_core::ports::Lane;
use polyraft_core::wire::message::Envelope;

use crate::messages::reconciler::CheckAlive;
use crate::messages::tick::HeartbeatInterval;
use crate::runtime::address::mailbox;
use crate::runtime::guard::Kill;
use crate::runtime::mailbox::messages;
use crate::runtime::stall::Stall;

messages!(SendEnvelopes, Writable, Connection, ProbeLanes);

mailbox! {
    /// The mailbox of a link.
    LinkMailbox: CheckAlive, Connection, HeartbeatInterval, Kill, ProbeLanes, SendEnvelopes, Stall, Writable
}

/// Command from groups and batchers: send these to the peer. Offered; if the mailbox is full, forwards
/// return to their batchers, and the groups of other envelopes get `PeerUnreachable`.
#[derive(Debug)]
pub struct SendEnvelopes {
    /// The messages, in order.
    pub envelopes: Vec<Envelope>,
}

/// Fact from the transport: a full lane has room again.
#[derive(Debug)]
pub struct Writable(pub(crate) Lane);

/// Fact from the transport: the connection is up, or gone.
#[derive(Debug)]
pub struct Connection {
    pub(crate) up: bool,
}

/// Command from a node with a faulty link: probe this one too, even if it is idle. Offered; the next round repeats it.
#[derive(Debug)]
pub struct ProbeLanes;
