//! Metadata watch: every revision of the registry, in order.
//!
//! A watcher has no queue: it reads from the latest 16 MiB of changes that its node keeps, so a slow one delays nobody.

use std::sync::{Arc, Weak};
use std::time::Duration;

use polyraft_actors::control::registry_client;
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::registry::feed::MetadataChange;
use polyraft_core::cluster::registry::{Registry, RegistryError};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// How long the registry may be unreachable before a watch returns an error.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Between two checks for that, and for the node's end.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// What a [`MetadataWatch`] yields.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum MetadataEvent {
    /// The next revision. [`Registry::update`] applies it to a copy.
    Changed(MetadataChange),
    /// The next revision is no longer kept. This replaces all that the watcher knows, and the watch goes on from here.
    Reset(Arc<Registry>),
}

/// See [`Node::watch_metadata`](crate::Node::watch_metadata). It does not keep its node alive.
pub struct MetadataWatch {
    parts: Weak<NodeParts>,
    changed: watch::Receiver<()>,
    revision: u64,
}

impl MetadataWatch {
    pub(crate) fn new(parts: &Arc<NodeParts>, revision: u64) -> Self {
        Self { parts: Arc::downgrade(parts), changed: parts.registry_view().subscribe(), revision }
    }

    /// The revision of the last event. A watch on any node can resume from it.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Waits for the next event.
    ///
    /// # Errors
    /// The node has stopped, or the call has waited 15 s without contact to the registry. After the latter the watch can go on,
    /// and misses nothing.
    ///
    /// # Cancellation
    /// Dropping the future loses no event.
    ///
    /// # Examples
    /// See [`Node::watch_metadata`](crate::Node::watch_metadata).
    pub async fn next(&mut self) -> Result<MetadataEvent, RegistryError> {
        let began = Instant::now();
        loop {
            if let Some(event) = self.poll(began.elapsed())? {
                self.revision = match &event {
                    MetadataEvent::Changed(change) => change.revision(),
                    MetadataEvent::Reset(registry) => registry.revision(),
                };
                return Ok(event);
            }
            let _ = timeout(CHECK_INTERVAL, self.changed.changed()).await;
        }
    }

    fn poll(&self, waited: Duration) -> Result<Option<MetadataEvent>, RegistryError> {
        let parts = self.parts.upgrade().filter(|parts| !parts.is_stopping());
        let parts =
            parts.ok_or_else(|| RegistryError::Unavailable("this node has stopped".into()))?;
        let view = parts.registry_view();
        let is_silent = view.age().unwrap_or(waited).min(waited) > SILENCE_MAX;
        match view.after(self.revision) {
            None if is_silent && registry_client::is_in_reach(&parts) => {
                Err(RegistryError::Unavailable(format!("no contact for {SILENCE_MAX:?}")))
            }
            next => {
                Ok(next.map(|next| next.map_or_else(MetadataEvent::Reset, MetadataEvent::Changed)))
            }
        }
    }
}
