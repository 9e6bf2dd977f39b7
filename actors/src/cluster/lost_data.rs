//! Lost data: peers that came with an empty directory, and since when nobody has come with the one before.
//!
//! Not here: what follows. The reconciler has their replicas replaced, and the registry is bootstrapped without them.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use polyraft_core::cluster::peer_data::Replacement;
use tokio::time::Instant;

/// The peers that are refused for an empty directory, each since when.
#[derive(Debug, Default)]
pub struct LostData(Mutex<BTreeMap<Replacement, Instant>>);

impl LostData {
    /// Takes the peers that are refused now; returns those that have been refused for `timeout`.
    pub(crate) fn update(&self, refused: &[Replacement], timeout: Duration) -> Vec<Replacement> {
        let mut since = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        since.retain(|replacement, _| refused.contains(replacement));
        for replacement in refused {
            since.entry(*replacement).or_insert_with(Instant::now);
        }
        let due = since.iter().filter(|(_, since)| since.elapsed() >= timeout);
        due.map(|(replacement, _)| *replacement).collect()
    }
}
