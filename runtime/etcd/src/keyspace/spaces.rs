//! Spaces: the room on the disk that a keyspace's writes go to, also where this node has no replica.
//!
//! Promise: what is known of another node is half a second old at most, and is asked for again once writes may have taken a
//! sixteenth of that room.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use polyraft::{GroupId, Node};
use tokio::time::Instant;

use crate::messages::keyspace::Space;

const KNOWN_FOR: Duration = Duration::from_millis(500);
/// Of a node that tells nothing.
pub(super) const AMPLE: Space = Space { room_bytes: u64::MAX, is_short: false, unflushed_bytes: 0 };

/// Whether the room does not yet show writes that may take much of it.
pub(super) fn is_outdated(space: Space) -> bool {
    space.unflushed_bytes > space.room_bytes / 32
}

/// This node's own.
pub(crate) fn space_of(node: &Node) -> Space {
    Space {
        room_bytes: node.room_bytes(),
        is_short: node.is_short_of_space(),
        unflushed_bytes: node.unflushed_bytes(),
    }
}

/// What the replicas of keyspaces on other nodes have said.
#[derive(Default)]
pub(crate) struct Spaces(Mutex<HashMap<Of, Known>>);

/// A keyspace, and whether it was its leader that was asked.
type Of = (GroupId, bool);

struct Known {
    space: Space,
    since: Instant,
    /// Bytes of the writes since then.
    written: u64,
}

impl Spaces {
    fn known(&self) -> MutexGuard<'_, HashMap<Of, Known>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For a write of `bytes`, unless a replica has to be asked.
    pub fn take(&self, keyspace: Of, bytes: u64) -> Option<Space> {
        let mut all = self.known();
        let Known { space, since, written } = all.get_mut(&keyspace)?;
        *written = written.saturating_add(bytes);
        (since.elapsed() < KNOWN_FOR && *written <= space.room_bytes / 16).then_some(*space)
    }

    pub fn note(&self, keyspace: Of, space: Space) {
        let mut all = self.known();
        all.retain(|_, known| known.since.elapsed() < KNOWN_FOR);
        all.insert(keyspace, Known { space, since: Instant::now(), written: 0 });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_room_of_another_node_is_asked_for_again_after_time_or_bytes() {
        let (spaces, [a, b]) = (Spaces::default(), [1, 2].map(|id| (GroupId::new(id), false)));
        let space = Space { room_bytes: 1_600, ..AMPLE };
        assert_eq!(spaces.take(a, 0), None);
        [a, b].into_iter().for_each(|keyspace| spaces.note(keyspace, space));
        assert_eq!(
            [60, 40, 1].map(|bytes| spaces.take(a, bytes)),
            [Some(space), Some(space), None]
        );
        assert_eq!(spaces.take(b, 0), Some(space));
        tokio::time::advance(KNOWN_FOR).await;
        assert_eq!(spaces.take(b, 0), None);
    }
}
