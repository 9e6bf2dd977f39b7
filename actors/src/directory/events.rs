//! Events: who follows which group on this node.
//!
//! Promise: a subscription lasts as long as its group is known here, whichever replicas come and go.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::ids::GroupId;
use polyraft_core::status::GroupEvent;
use tokio::sync::broadcast::{self, Receiver, Sender};

/// Events that a slow subscriber may fall behind before it gets `Lagged` (EV-2).
pub(super) const EVENTS_BUFFERED: usize = 256;
/// The same for subscribers to all groups of a node.
const NODE_EVENTS_BUFFERED: usize = 16_384;

/// `None` once the node has stopped.
#[derive(Debug)]
pub(super) struct Events(Mutex<Option<Senders>>);

#[derive(Debug)]
struct Senders {
    of_all: Sender<(GroupId, GroupEvent)>,
    /// Every known group. Most have no subscriber.
    groups: BTreeMap<GroupId, Option<Sender<GroupEvent>>>,
}

impl Default for Events {
    fn default() -> Self {
        let of_all = Sender::new(NODE_EVENTS_BUFFERED);
        Self(Mutex::new(Some(Senders { of_all, groups: BTreeMap::new() })))
    }
}

impl Senders {
    fn send(&self, group: GroupId, event: GroupEvent) {
        if let Some(Some(sender)) = self.groups.get(&group) {
            let _ = sender.send(event.clone());
        }
        let _ = self.of_all.send((group, event));
    }
}

impl Events {
    fn senders(&self) -> MutexGuard<'_, Option<Senders>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn raise(&self, group: GroupId, event: GroupEvent) {
        self.senders().iter().for_each(|senders| senders.send(group, event.clone()));
    }

    /// The group exists; it may be known already.
    pub fn add(&self, group: GroupId, name: &str) {
        if let Some(senders) = self.senders().as_mut().filter(|it| !it.groups.contains_key(&group))
        {
            senders.groups.insert(group, None);
            if group != REGISTRY_GROUP {
                senders.send(group, GroupEvent::GroupCreated { name: name.to_owned() });
            }
        }
    }

    pub fn remove(&self, group: GroupId) {
        if let Some(senders) = self.senders().as_mut().filter(|it| it.groups.contains_key(&group))
            && group != REGISTRY_GROUP
        {
            senders.send(group, GroupEvent::GroupRemoved);
            senders.groups.remove(&group);
        }
    }

    pub fn groups(&self) -> Vec<GroupId> {
        self.senders().iter().flat_map(|senders| senders.groups.keys().copied()).collect()
    }

    pub fn has(&self, group: GroupId) -> bool {
        self.senders().as_ref().is_some_and(|senders| senders.groups.contains_key(&group))
    }

    /// Closed at once for a group that is not known.
    pub fn of_group(&self, group: GroupId) -> Receiver<GroupEvent> {
        match self.senders().as_mut().and_then(|senders| senders.groups.get_mut(&group)) {
            Some(sender) => sender.get_or_insert_with(|| Sender::new(EVENTS_BUFFERED)).subscribe(),
            None => broadcast::channel(1).1,
        }
    }

    pub fn of_all(&self) -> Receiver<(GroupId, GroupEvent)> {
        self.senders().as_ref().map_or_else(|| broadcast::channel(1).1, |it| it.of_all.subscribe())
    }

    pub fn close(&self) {
        *self.senders() = None;
    }
}
