//! Outgoing: the envelopes of a thread's groups and batchers, on their way to the links.
//!
//! ```text
//! groups, batchers ─send→ [this turn's] ─one SendEnvelopes for each peer→ PeerLink
//! ```
//!
//! Promise: envelopes for one peer keep their order. If the link does not take them, forwards return to their batchers, and
//! the groups of the others get `PeerUnreachable` (TR-4).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use polyraft_core::error::ProposeError;
use polyraft_core::ids::{GroupId, NodeId, Term};
use polyraft_core::wire::message::{Body, Envelope};

use crate::directory::Directory;
use crate::messages::group::{ForwardOutcome, PeerUnreachable};
use crate::runtime::mailbox::deliver_fact;
use crate::runtime::turn_end::at_turn_end;

/// Sends envelopes at the end of this thread's turn, together with those of other groups.
pub(crate) fn send(
    directory: &Arc<Directory>,
    envelopes: impl IntoIterator<Item = Envelope, IntoIter: ExactSizeIterator>,
) {
    at_turn_end(directory, envelopes, send_to_links);
}

fn send_to_links(directory: &Directory, envelopes: Vec<Envelope>) {
    let mut by_peer = BTreeMap::<NodeId, Vec<Envelope>>::new();
    for envelope in envelopes {
        by_peer.entry(envelope.to_node).or_default().push(envelope);
    }
    for (peer, envelopes) in by_peer {
        if let Err(left) = directory.send(peer, envelopes) {
            let dropped = left.iter().filter(|envelope| !refuse_forward(directory, envelope));
            report_unreachable(directory, peer, dropped.map(|envelope| envelope.group).collect());
        }
    }
}

/// Gives a proposal that cannot leave back to its batcher, which knows then that it was not proposed. Returns false for
/// any other envelope, and if the group has no batcher. The forwards that a batcher has outstanding bound these facts.
pub(super) fn refuse_forward(directory: &Directory, envelope: &Envelope) -> bool {
    let Body::Forward(forward) = &envelope.body else { return false };
    let group = envelope.group;
    let Some(addrs) = directory.group(group).and_then(|cell| cell.addrs()) else { return false };
    let request_id = forward.request_id;
    let outcome = Err(ProposeError::NotLeader { group, term: Term::default(), leader: None });
    deliver_fact(&*addrs.batcher_inbox, ForwardOutcome { request_id, outcome });
    true
}

/// Tells groups that their messages to `node` were dropped.
pub(super) fn report_unreachable(directory: &Directory, node: NodeId, groups: BTreeSet<GroupId>) {
    for group in groups {
        directory.tell(group, PeerUnreachable { node });
    }
}
