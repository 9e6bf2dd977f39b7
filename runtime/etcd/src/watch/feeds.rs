//! Feeds: one for each keyspace that is watched on this node.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use polyraft::GroupId;

use super::feed::Feed;
use crate::keyspace::commons::Commons;
use crate::keyspace::handle::KeyspaceHandle;

/// What the feeds hold of keyspaces that nobody watches any more is let go beyond this number.
const FEEDS_KEPT: usize = 64;

/// The feeds of a node's keyspaces.
#[derive(Default)]
pub(crate) struct Feeds(Mutex<HashMap<GroupId, Arc<Feed>>>);

impl Feeds {
    /// The feed of a keyspace.
    pub fn of(&self, keyspace: &KeyspaceHandle) -> Arc<Feed> {
        let group = keyspace.group();
        let Commons { memory, event_memory, .. } = &**keyspace.commons();
        let mut feeds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if feeds.len() > FEEDS_KEPT {
            feeds.retain(|_, feed| feed.is_used());
        }
        let new =
            || Feed::new(group.clone(), keyspace.member_id, memory.clone(), event_memory.clone());
        feeds.entry(group.id()).or_insert_with(new).clone()
    }
}
