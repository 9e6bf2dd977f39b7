//! The network's ports: frames to peers, events from them, and the status of links.

use std::fmt;
use std::net::SocketAddr;

use bytes::Bytes;

use crate::ids::NodeId;
use crate::ports::FrameParts;

/// Separate streams between two nodes: a slow one never delays the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Heartbeats, votes, read-index.
    Control,
    /// Appends and their acknowledgements.
    Append,
    /// Forwarded proposals and other typed requests, with their replies.
    Request,
}

impl Lane {
    /// Every lane, in order of service.
    pub const ALL: [Self; 3] = [Self::Control, Self::Append, Self::Request];

    /// Its name in messages, logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Append => "append",
            Self::Request => "request",
        }
    }
}

/// Where a node listens. `host` is re-resolved on every dial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAddress {
    /// The node.
    pub node: NodeId,
    /// `host:port` of its QUIC endpoint.
    pub address: String,
}

/// How far a node is reached, as the transport sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contact {
    /// There is no connection.
    Unreached,
    /// It refuses this node, which it does not list.
    Unlisted,
    /// It refuses this node's data directory, for it has known another one.
    Foreign,
    /// It is connected and speaks a version that has no bootstrap protocol.
    Older,
    /// It is connected.
    Connected,
}

/// A node with a certificate of the cluster that has dialled this one, and is no peer of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The node.
    pub node: NodeId,
    /// The `host:port` that it has dialled from.
    pub address: String,
    /// Whether it has groups.
    pub has_groups: bool,
    /// The data directory that it knows this node by, if it says.
    pub knows: Option<u64>,
    /// Whether it has seen a later state of this node's present directory.
    pub knows_later: bool,
}

/// Sends frames to peers. May drop them and reorder across lanes; keeps order within a lane of one
/// connection. May repeat what is Raft's, but nothing on [`Lane::Request`]: a forwarded proposal that
/// arrives twice is proposed twice. Never blocks.
pub trait Transport: Send + Sync + 'static {
    /// Queues one frame of at most [`crate::limits::FRAME_BYTES_MAX`] bytes.
    ///
    /// # Errors
    /// The frame was not taken; see [`SendError`].
    fn try_send(&self, peer: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError>;

    /// As [`Self::try_send`]. By default the parts are copied into one buffer.
    ///
    /// # Errors
    /// As there.
    fn try_send_parts(&self, peer: NodeId, lane: Lane, frame: FrameParts) -> Result<(), SendError> {
        self.try_send(peer, lane, frame.into_bytes())
    }

    /// Replaces the set of peers, live: new ones are dialled, gone ones are dropped. This node's own
    /// entry is ignored.
    fn set_peers(&self, peers: &[PeerAddress]);

    /// What is known of the link to each peer, ascending by node.
    fn link_status(&self) -> Vec<LinkStatus>;

    /// How far a peer is reached now.
    fn contact(&self, peer: NodeId) -> Contact {
        let is_up = |link: &LinkStatus| link.peer == peer && link.connected;
        if self.link_status().iter().any(is_up) { Contact::Connected } else { Contact::Unreached }
    }

    /// Stops dialling, listening and sending. Idempotent.
    fn shutdown(&self);
}

/// Why a frame was not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The lane's queue is full; `on_writable` follows when there is room.
    #[error("lane is full")]
    Full,
    /// There is no connection; `on_connected` follows when there is.
    #[error("peer is not connected")]
    Disconnected,
    /// The node is not a peer.
    #[error("node is not a peer")]
    UnknownPeer,
    /// The frame is larger than a frame may be.
    #[error("frame is larger than the limit")]
    TooLarge,
}

/// Receives what a transport has for this node. Called from the transport's own threads; must not
/// block.
pub trait TransportEvents: Send + Sync + 'static {
    /// A frame from an authenticated peer. `Err` gives it back because the receiver is busy: the
    /// adapter keeps it, stops reading that lane and offers it again after a short pause.
    ///
    /// # Errors
    /// The receiver is busy.
    fn on_frame(&self, from: NodeId, lane: Lane, frame: Bytes) -> Result<(), Bytes>;

    /// A lane that refused a frame as `Full` has room again.
    fn on_writable(&self, peer: NodeId, lane: Lane);

    /// A connection to `peer` is up, with every lane.
    fn on_connected(&self, peer: NodeId);

    /// The connection to `peer` is gone; frames queued before may be lost.
    fn on_disconnected(&self, peer: NodeId);

    /// Follows [`Self::on_disconnected`] where `peer` has closed the connection because this node is no longer one of its
    /// peers.
    fn on_removed(&self, peer: NodeId) {
        let _ = peer;
    }

    /// A node of the cluster's name that is no peer has dialled, and is refused. Returns whether the cluster has removed
    /// it, which the caller then learns.
    fn on_caller(&self, caller: Caller) -> bool {
        let _ = caller;
        false
    }

    /// This node's data directory is an older copy: `peer` has seen a later state of it.
    fn on_older_copy(&self, peer: NodeId) {
        let _ = peer;
    }

    /// The cluster of `peer` was recovered without this node's data directory.
    fn on_given_up(&self, peer: NodeId) {
        let _ = peer;
    }
}

/// A link as seen from this side. Counters only grow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkStatus {
    /// The peer.
    pub peer: NodeId,
    /// Its configured address.
    pub address: String,
    /// Whether a connection is up.
    pub connected: bool,
    /// The address in use, if connected.
    pub remote: Option<SocketAddr>,
    /// Smoothed round trip in microseconds, if connected.
    pub round_trip_us: Option<u64>,
    /// Frames and bytes sent and received.
    pub traffic: LinkTraffic,
    /// What the two showed each other, if connected and authenticated.
    pub certificates: Option<LinkCertificates>,
    /// How often the link came up since the start.
    pub connects: u64,
    /// How often a connection took the place of one that worked, as when a certificate is renewed. The
    /// link stays up.
    pub takeovers: u64,
    /// Why the last attempt or connection ended, as readable text.
    pub last_error: Option<String>,
}

/// The certificates that a connection was made with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkCertificates {
    /// Whether this node showed the certificate that it has now.
    pub own_is_current: bool,
    /// The peer's.
    pub peer: CertificateFacts,
}

/// What is said of a certificate. Times are in seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFacts {
    /// The serial number, in hexadecimal.
    pub serial: String,
    /// Whose it is: the common name, or the whole name without one.
    pub subject: String,
    /// Its issuer, in the same way.
    pub issuer: String,
    /// When it begins to be valid.
    pub not_before: u64,
    /// When it ends.
    pub not_after: u64,
}

/// Counters of one link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LinkTraffic {
    /// Frames sent.
    pub frames_out: u64,
    /// Bytes sent, with framing.
    pub bytes_out: u64,
    /// Frames received.
    pub frames_in: u64,
    /// Bytes received, with framing.
    pub bytes_in: u64,
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
