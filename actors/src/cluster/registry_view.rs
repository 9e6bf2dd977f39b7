//! Registry view: the newest registry that this node has read, its latest changes, and when a quorum confirmed it.
//!
//! Promise: its revision never falls. A change copies the registry only if somebody still holds the revision before.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::cluster::cluster_version::WITH_MACHINES;
use polyraft_core::cluster::registry::Registry;
use polyraft_core::cluster::registry::feed::{History, MetadataChange, Position, Update};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::registry_pool::RegistryPool;
use crate::directory::Directory;

/// How long after a recovery an operator may still repeat the changes that it has lost.
const JUST_RECOVERED: Duration = Duration::from_secs(600);

/// One node's view.
#[derive(Debug, Default)]
pub struct RegistryView {
    view: Mutex<View>,
    changed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct View {
    registry: Arc<Registry>,
    history: History,
    confirmed_at: Option<Instant>,
    /// When this node learnt of a recovery whose time the cluster's version does not store.
    recovery_seen_at: Option<Instant>,
    pool: Option<Arc<Mutex<RegistryPool>>>,
}

impl View {
    fn apply(&mut self, mut changes: Vec<MetadataChange>) {
        changes.retain(|change| change.revision() > self.registry.revision());
        // Beforehand, so that the routes and the watchers can follow all of these changes.
        if !changes.is_empty() {
            self.history.fit(&self.registry);
        }
        let mut pool = self.pool.as_ref().and_then(|pool| pool.lock().ok());
        let shared = pool.as_mut().and_then(|pool| pool.share(&mut changes));
        for change in changes {
            if shared.is_some() || Arc::make_mut(&mut self.registry).update(&change) {
                self.history.push(change);
            }
        }
        match shared {
            Some(shared) => self.registry = shared,
            None => pool.iter_mut().for_each(|pool| pool.add(&self.registry)),
        }
    }
}

impl RegistryView {
    fn view(&self) -> MutexGuard<'_, View> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For simulations: shares memory with the other nodes of `pool` from now on.
    pub fn join_pool(&self, pool: Arc<Mutex<RegistryPool>>) {
        self.view().pool = Some(pool);
    }

    /// The newest registry, confirmed or not.
    pub fn newest(&self) -> Option<Arc<Registry>> {
        Some(self.view().registry.clone()).filter(|registry| registry.revision() > 0)
    }

    /// The same, if a quorum has confirmed one since the process started.
    pub fn confirmed(&self) -> Option<Arc<Registry>> {
        let view = self.view();
        view.confirmed_at.map(|_| view.registry.clone())
    }

    /// The time since then.
    pub fn age(&self) -> Option<Duration> {
        self.view().confirmed_at.map(|at| at.elapsed())
    }

    /// Whether the registry was recovered within ten minutes of the wall time `time_ms`, or may have been.
    pub fn is_just_recovered(&self, time_ms: u64) -> bool {
        let view = self.view();
        // A time from a wrong clock must not count for years.
        let stored =
            view.registry.recoveries().1.map(|at| Duration::from_millis(at.abs_diff(time_ms)));
        stored
            .or(view.recovery_seen_at.map(|at| at.elapsed()))
            .is_some_and(|age| age < JUST_RECOVERED)
    }

    /// Is notified of each new revision.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// The change after `revision`, or the whole registry if that is no longer kept; `None` if there is none yet.
    pub fn after(&self, revision: u64) -> Option<Result<MetadataChange, Arc<Registry>>> {
        let view = self.view();
        let newest = view.registry.revision();
        let next =
            view.history.between(revision, newest).and_then(|mut changes| changes.next().cloned());
        (revision < newest).then(|| next.ok_or_else(|| view.registry.clone()))
    }

    /// The answer to a peer that is behind this view, unless only a replica can give it.
    pub(crate) fn answer(&self, at: &Position) -> Option<Bytes> {
        let view = self.view();
        view.history.answer_from_copy(&view.registry, at)
    }

    /// Takes over what is new. Several readers may bring the same changes.
    pub(crate) fn learn(&self, update: Update, directory: &Directory) {
        let view = &mut *self.view();
        let before = view.registry.revision();
        directory.elsewhere.replace_registry(|| {
            match update {
                Update::Reset(whole) if whole.revision() > before => {
                    let is_recovered = whole.recoveries().0 > view.registry.recoveries().0;
                    if is_recovered && whole.version() < WITH_MACHINES {
                        view.recovery_seen_at = Some(Instant::now());
                    }
                    (view.registry, view.history) = (whole.into(), History::default());
                }
                Update::Reset(_) => {}
                Update::Changes(changes) => view.apply(changes),
            }
            // Before any route: a new partition must not be reachable without its minimum.
            match view.history.between(before, view.registry.revision()) {
                Some(changes) => {
                    changes.for_each(|it| directory.policies.update(&view.registry, it))
                }
                None => directory.policies.learn(&view.registry),
            }
            view.registry.clone()
        });
        let View { registry, history, confirmed_at, .. } = view;
        if registry.revision() > before {
            if confirmed_at.is_some() {
                route(registry, history, directory);
            }
            self.changed.send_replace(());
        }
    }

    /// A quorum has just confirmed that there is nothing newer. Returns the registry.
    pub(crate) fn confirm(&self, directory: &Directory) -> Arc<Registry> {
        let View { registry, history, confirmed_at, .. } = &mut *self.view();
        if registry.revision() > 0 && confirmed_at.replace(Instant::now()).is_none() {
            directory.policies.confirm();
            route(registry, history, directory);
        }
        registry.clone()
    }
}

/// Brings the routes up to date. A replica's own copy may be far too old for that until a quorum has confirmed one.
fn route(registry: &Registry, history: &History, directory: &Directory) {
    let changes = history.between(directory.elsewhere.revision(), registry.revision());
    let groups: Option<BTreeSet<_>> =
        changes.map(|all| all.flat_map(MetadataChange::groups).collect());
    directory.learn(registry, groups);
}
