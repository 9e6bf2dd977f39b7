//! Saved registry: a node keeps on its disk the revision of the registry that it has read and no own replica has.
//!
//! It may become the last node with those changes, and a recovery takes its topics from there.
//!
//! Promise: a revision is written within a round, or at a clean stop. The copy is deleted at a revision that the node's
//! replica has. Only the data directory that has written a copy reads it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use polyraft_core::cluster::registry::codec;
use polyraft_core::cluster::registry::feed::Update;
use tokio::time::{sleep, timeout};

use crate::control::maintenance::blocking;
use crate::control::registry_client::own_revision;
use crate::node::node_parts::NodeParts;

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// After the disk has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// How long a stop waits for the disk.
const STOP_WAIT: Duration = Duration::from_secs(5);

/// Never ends.
pub(crate) async fn run(parts: Arc<NodeParts>) {
    loop {
        sleep(ROUND_INTERVAL).await;
        if let Err(error) = save(&parts).await {
            tracing::warn!(%error, "this node's copy of the registry cannot be written or deleted, and is tried again");
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Saves what the last round has not. Call it while the node's replicas still run.
pub async fn save_before_stop(parts: &NodeParts) {
    let saved = timeout(STOP_WAIT, save(parts)).await;
    if let Err(error) = saved.unwrap_or_else(|late| Err(late.into())) {
        tracing::warn!(%error, "this node stops without saving its copy of the registry");
    }
}

/// Brings the disk as far as this node's view.
async fn save(parts: &NodeParts) -> io::Result<()> {
    let (cluster, view) = (&parts.slots.cluster, parts.registry_view());
    let mut settled = cluster.saved_revision.lock().await;
    // Until then, the copy of an earlier process may be newer than the view.
    let is_current = view.age().is_some() || cluster.is_registry_silent.load(Relaxed);
    let Some(known) = view.newest().filter(|it| is_current && it.revision() > *settled) else {
        return Ok(());
    };
    let revision = known.revision();
    let is_needed = !parts.peers().is_empty() && own_revision(parts, &known).await < Some(revision);
    let (register, data) = (parts.register.clone(), parts.data.to_le_bytes());
    let write = move || {
        let copy = is_needed.then(|| [&data[..], &codec::encode_registry(&known)].concat());
        register.save_registry(copy.as_deref())
    };
    blocking(parts, write).await.map_err(io::Error::other)??;
    *settled = revision;
    Ok(())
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
