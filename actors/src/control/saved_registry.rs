//! Saved registry: while no quorum of the registry answers, a node keeps on its disk the revision that it has read and no own replica has.
//!
//! It may be the last node with those changes, and a recovery takes its topics from there.
//!
//! Promise: each revision is written once at most. The copy is deleted when a quorum answers again.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::cluster::registry::codec;
use polyraft_core::cluster::registry::feed::Update;
use tokio::time::sleep;

use crate::control::maintenance::blocking;
use crate::control::registry_client::own_revision;
use crate::node::node_parts::NodeParts;

const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// Never ends.
pub(crate) async fn run(parts: Arc<NodeParts>) {
    // The last revision that needs no saving; 0 after a deletion. An earlier process may have left a copy.
    let mut settled = None;
    loop {
        sleep(ROUND_INTERVAL).await;
        let view = parts.registry_view();
        if !parts.slots.cluster.is_registry_silent.load(Relaxed) {
            if view.age().is_some() && settled.replace(0) != Some(0) {
                save(&parts, None).await;
            }
        } else if let Some(known) = view.newest().filter(|it| Some(it.revision()) > settled) {
            settled = Some(known.revision());
            if !parts.peers().is_empty() && own_revision(&parts, &known).await < settled {
                save(&parts, Some(codec::encode_registry(&known))).await;
            }
        }
    }
}

async fn save(parts: &NodeParts, copy: Option<Bytes>) {
    let register = parts.register.clone();
    if let Ok(Err(error)) = blocking(parts, move || register.save_registry(copy.as_deref())).await {
        tracing::warn!(%error, "this node's copy of the registry cannot be written or deleted");
    }
}

/// Brings this node's view as far as the copy that an earlier process has left. Only the first call reads it.
pub(crate) async fn follow(parts: &NodeParts) {
    let read = || async {
        let register = parts.register.clone();
        let Ok(read) = blocking(parts, move || register.saved_registry()).await else { return };
        let decode = |copy: Vec<u8>| codec::decode_registry(&copy).map_err(std::io::Error::other);
        match read.and_then(|copy| copy.map(decode).transpose()) {
            Ok(Some(copy)) => {
                parts.registry_view().learn(Update::Reset(Box::new(copy)), &parts.directory);
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "this node's copy of the registry cannot be read"),
        }
    };
    parts.slots.cluster.saved_registry_read.get_or_init(read).await;
}
