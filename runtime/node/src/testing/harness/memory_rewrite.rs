//! Rewriting: changes or drops chosen frames between nodes in memory.

use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::ids::NodeId;
use polyraft_core::ports::{Contact, Lane, LinkStatus, PeerAddress, SendError, Transport};
use polyraft_transport::MemoryTransport;

/// Takes sender, receiver and frame. Returns the frame that arrives, if any.
pub type Rewrite = dyn Fn(NodeId, NodeId, Bytes) -> Option<Bytes> + Send + Sync;

/// One node's transport.
pub struct RewritingTransport {
    pub(crate) node: NodeId,
    pub(crate) inner: MemoryTransport,
    pub(crate) rewrite: Arc<Rewrite>,
}

impl Transport for RewritingTransport {
    fn try_send(&self, peer: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let frame = (self.rewrite)(self.node, peer, frame);
        frame.map_or(Ok(()), |frame| self.inner.try_send(peer, lane, frame))
    }

    fn set_peers(&self, peers: &[PeerAddress]) {
        self.inner.set_peers(peers);
    }

    fn link_status(&self) -> Vec<LinkStatus> {
        self.inner.link_status()
    }

    fn contact(&self, peer: NodeId) -> Contact {
        self.inner.contact(peer)
    }

    fn shutdown(&self) {
        self.inner.shutdown();
    }
}
