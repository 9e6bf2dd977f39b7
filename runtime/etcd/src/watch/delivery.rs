//! Delivery: the events of one read for all watchers of one stream.
//!
//! Watchers share each event while it waits. Their notices are made one by one, as the client takes them: an event for
//! ten thousand watchers is not in memory ten thousand times.

use std::collections::VecDeque;
use std::sync::Arc;

use super::interest::Interest;
use super::notice::Notice;
use crate::limits::event_memory::CountedEvent;
use crate::messages::mvccpb::Event;

/// One event for one watcher.
pub(super) struct Pick {
    watch: i64,
    previous: bool,
    may_be_cut: bool,
    event: Arc<CountedEvent>,
}

impl Pick {
    pub fn new(watch: i64, interest: &Interest, event: Arc<CountedEvent>) -> Self {
        Self { watch, previous: interest.previous, may_be_cut: interest.may_be_cut, event }
    }

    fn into_event(self) -> Event {
        let mut event = Arc::try_unwrap(self.event)
            .map_or_else(|shared| shared.event.clone(), |last| last.event);
        event.prev_kv.take_if(|_| !self.previous);
        event
    }
}

/// Yields one notice for each watcher.
pub(super) struct Delivery {
    picks: VecDeque<Pick>,
    revision: i64,
}

impl Delivery {
    /// `picks` are in the order of their events, and complete up to `revision`.
    pub fn new(mut picks: Vec<Pick>, revision: i64) -> Self {
        picks.sort_by_key(|pick| pick.watch);
        Self { picks: picks.into(), revision }
    }

    /// The events that are left, once for each watcher that gets them.
    pub fn events(&self) -> impl Iterator<Item = &Event> {
        self.picks.iter().map(|pick| &pick.event.event)
    }
}

impl Iterator for Delivery {
    type Item = Notice;

    fn next(&mut self) -> Option<Notice> {
        let Pick { watch, may_be_cut, .. } = *self.picks.front()?;
        let count = self.picks.iter().take_while(|pick| pick.watch == watch).count();
        let events = self.picks.drain(..count).map(Pick::into_event).collect();
        Some(Notice::Events { watch, events, revision: self.revision, may_be_cut })
    }
}
