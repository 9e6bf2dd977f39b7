//! Registry view: the newest registry that this node has read, and when a quorum confirmed it.
//!
//! Promise: its revision never falls.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use polyraft_core::cluster::registry::Registry;
use tokio::time::Instant;

/// One node's view.
#[derive(Debug, Default)]
pub struct RegistryView(Mutex<View>);

#[derive(Debug, Default)]
struct View {
    registry: Option<Arc<Registry>>,
    confirmed_at: Option<Instant>,
}

impl RegistryView {
    fn view(&self) -> MutexGuard<'_, View> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The newest registry, confirmed or not.
    pub fn newest(&self) -> Option<Arc<Registry>> {
        self.view().registry.clone()
    }

    /// The same, if a quorum has confirmed one since the process started.
    pub fn confirmed(&self) -> Option<Arc<Registry>> {
        let view = self.view();
        view.confirmed_at.and(view.registry.clone())
    }

    /// The time since then.
    pub(crate) fn age(&self) -> Option<Duration> {
        self.view().confirmed_at.map(|at| at.elapsed())
    }

    /// Takes over what was read, if it is newer.
    pub(crate) fn learn(&self, registry: &Arc<Registry>, is_confirmed: bool) {
        let mut view = self.view();
        if registry.revision() > view.registry.as_ref().map_or(0, |known| known.revision()) {
            view.registry = Some(registry.clone());
        }
        if is_confirmed && view.registry.is_some() {
            view.confirmed_at = Some(Instant::now());
        }
    }
}
