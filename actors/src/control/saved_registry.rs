//! Saved registry: while no quorum of the registry answers, a node keeps on its disk the revision that it has read and no own replica has.
//!
//! It may be the last node with those changes, and a recovery takes its topics from there.
//!
//! Promise: each revision is written once, unless that fails. The copy is deleted when a quorum answers again. Only the data
//! directory that has written a copy reads it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use polyraft_core::cluster::registry::feed::Update;
use polyraft_core::cluster::registry::{Registry, codec};
use tokio::time::sleep;

use crate::control::maintenance::blocking;
use crate::control::registry_client::own_revision;
use crate::node::node_parts::NodeParts;

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// After the disk has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Never ends.
pub(crate) async fn run(parts: Arc<NodeParts>) {
    // The last revision that needs no saving; 0 after a deletion. An earlier process may have left a copy.
    let mut settled = None;
    loop {
        sleep(ROUND_INTERVAL).await;
        let view = parts.registry_view();
        if !parts.slots.cluster.is_registry_silent.load(Relaxed) {
            if view.age().is_some() && settled != Some(0) && save(&parts, None).await {
                settled = Some(0);
            }
        } else if let Some(known) = view.newest().filter(|it| Some(it.revision()) > settled) {
            let revision = Some(known.revision());
            let is_needed =
                !parts.peers().is_empty() && own_revision(&parts, &known).await < revision;
            if !is_needed || save(&parts, Some(known)).await {
                settled = revision;
            }
        }
    }
}

/// Returns false, after a pause, if that has failed.
async fn save(parts: &NodeParts, registry: Option<Arc<Registry>>) -> bool {
    let (register, data) = (parts.register.clone(), parts.data.to_le_bytes());
    let write = move || {
        let copy = registry.map(|it| [&data[..], &codec::encode_registry(&it)].concat());
        register.save_registry(copy.as_deref())
    };
    let Ok(Err(error)) = blocking(parts, write).await else { return true };
    tracing::warn!(%error, "this node's copy of the registry cannot be written or deleted, and is tried again");
    sleep(RETRY_PAUSE).await;
    false
}

/// Brings this node's view as far as the copy that an earlier process has left. Only the first call reads it.
pub(crate) async fn follow(parts: &NodeParts) {
    let read = || async {
        let register = parts.register.clone();
        let Ok(read) = blocking(parts, move || register.saved_registry()).await else { return };
        let decode = |copy: Vec<u8>| {
            let own = copy.strip_prefix(&parts.data.to_le_bytes());
            let own =
                own.ok_or_else(|| io::Error::other("it is that of another data directory"))?;
            codec::decode_registry(own).map_err(io::Error::other)
        };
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
