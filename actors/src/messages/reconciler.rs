//! Messages to the reconciler.

use polyraft_core::ids::NodeId;
use polyraft_core::wire::registry_wire::RegistryFrame;

use crate::runtime::address::mailbox;
use crate::runtime::guard::Kill;
use crate::runtime::mailbox::messages;
use crate::runtime::stall::Stall;

messages!(CheckAlive, RegistryArrived, Called);

mailbox! {
    /// The mailbox of the reconciler.
    ReconcilerMailbox: Called, Kill, RegistryArrived, Stall
}

/// Fact from a link: a message about the registry. Offered; what is lost is asked for again.
#[derive(Debug)]
pub struct RegistryArrived {
    /// The authenticated sender.
    pub from: NodeId,
    /// The message.
    pub frame: RegistryFrame,
}

/// To the reconciler, from the transport: another node has said something about this one. Offered; the next pass finds
/// it too.
pub struct Called;

/// Command from the reconciler to a link, the log writer or the state flusher: drop this message. A fact by its credits: one at
/// a time.
#[derive(Debug)]
pub struct CheckAlive(pub(crate) tokio::sync::oneshot::Sender<()>);
