//! Store watch: checks the stores' pages while a node runs, and says when only a restart helps.
//!
//! ```text
//! a faulted replica, a failed read, a day ─→ check ─┬─ the log, or fatal ─→ the store fails ─────────────→ restart
//!                                                   └─ otherwise, once other copies are sound ───→ mark ─→ restart
//! ```
//!
//! A new replica in a damaged tree does not mend the tree, so each fault of a replica leads to a check.
//! The watch also turns the formats of cluster version 12 on where no registry does.
//! Not here: what the next start does (`polyraft_storage::data_dir::damage`).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use polyraft_actors::control::survey::survey;
use polyraft_actors::control::{lone_start, other_copies, version_raise};
use polyraft_actors::messages::store_kind::StoreKind;
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::cluster::fence::NodeFence;
use polyraft_core::error::with_causes;
use polyraft_core::ids::GroupId;
use polyraft_core::ports::StorageError;
use polyraft_core::status::GroupEvent;
use polyraft_storage::data_dir::fence_file::FenceFile;
use polyraft_storage::data_dir::{damage, identity, pairing, serve_alone};
use polyraft_storage::table::lmdb::LmdbTable;
use polyraft_storage::table::open_files::OpenFiles;
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::{broadcast, watch};

use crate::node::stale_watch::StaleWatch;

/// Between two rounds.
const ROUND: Duration = Duration::from_secs(1);
/// Rounds between two renewals of the stores' pairing.
const PAIRING_ROUNDS: u64 = 10;
/// Between two checks that nothing has asked for.
const CHECK_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// The pause after a check is this many times as long as the check.
const PAUSE_FACTOR: u32 = 20;
/// While a flaw is known, checks follow a snapshot after these times. The rows that it has replaced are deleted gradually.
const RECHECKS: [Duration; 4] = [
    Duration::from_secs(5),
    Duration::from_secs(30),
    Duration::from_secs(5 * 60),
    Duration::from_secs(60 * 60),
];
/// Before a failed step is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(60);
/// The least time between two verifications of other copies.
const VERIFY_PAUSE: Duration = Duration::from_secs(10);
/// A damaged node surveys in one of this many rounds, at random, so that two rarely leave together.
const SURVEY_ROUNDS: u32 = 3;
/// A damaged node that can serve leaves only after its links have not changed for this long. During a rolling restart, a survey between
/// two stops would miss that the next one needs this node.
const STEADY_LINKS: Duration = Duration::from_secs(10);
/// Surveys in which the groups of a node that has left may recover.
const CONFIRM_TRIES: usize = 5;

/// The node and the stores that are watched.
pub(super) struct Watched {
    pub parts: Arc<NodeParts>,
    pub dir: PathBuf,
    /// The log's and the state's.
    pub tables: [LmdbTable; 2],
    pub files: OpenFiles,
    /// Gets the reason for a restart.
    pub restart: watch::Sender<Option<String>>,
}

impl Watched {
    fn note_acceptance(&self) {
        self.parts.store_damage().set_accepted(damage::is_accepted(&self.dir));
    }

    /// A file that nothing waits for is deleted too: it must not let a later start, on other data, serve alone.
    fn follow_serve_alone(&self) {
        let is_waiting = lone_start::is_waiting(&self.parts);
        let is_decided = is_waiting
            || self.parts.registry_view().confirmed().is_some()
            || self.parts.register.has_groups()
                && self.parts.is_listed_alone
                && !self.parts.cluster.map().has_registry();
        if is_decided && serve_alone::take(&self.dir).unwrap_or(false) && is_waiting {
            tracing::warn!(
                "this node serves without having met most nodes, as the file `serve-alone` asks"
            );
            lone_start::end(&self.parts);
        }
    }
}

/// The watching thread; dropping this ends it.
pub(super) struct StoreWatch {
    stop: Sender<()>,
    thread: JoinHandle<Watcher>,
    stale: Option<StaleWatch>,
}

impl StoreWatch {
    /// Fails if there is no thread to be had.
    pub fn start(watched: Watched) -> io::Result<Self> {
        watched.note_acceptance();
        let stale = StaleWatch::start(watched.parts.clone(), &watched.dir)?;
        let (stop, stopped) = mpsc::channel();
        let watcher = Watcher {
            events: watched.parts.directory.subscribe(),
            watched,
            stopped,
            raise_due: Some(Instant::now()),
            is_check_due: false,
            rechecks: Vec::new(),
            links: (Vec::new(), Instant::now()),
            cut_offs: 0,
            pause_ends: Instant::now(),
            verify_due: Instant::now(),
        };
        let thread = Builder::new().name("polyraft-stores".to_owned()).spawn(|| watcher.run())?;
        Ok(Self { stop, thread, stale })
    }

    /// Ends the thread and records a clean stop. Call it after the last write, while the stores are open. Blocks.
    pub fn finish(self) {
        drop(self.stop);
        if let Some(stale) = self.stale {
            stale.finish();
        }
        match self.thread.join() {
            Ok(watcher) => watcher.note_stop(),
            Err(_) => tracing::error!("the store watch panicked"),
        }
    }
}

struct Watcher {
    watched: Watched,
    /// Nothing is ever sent.
    stopped: Receiver<()>,
    events: broadcast::Receiver<(GroupId, GroupEvent)>,
    /// The earliest time to raise the directory's format; `None` once that is done.
    raise_due: Option<Instant>,
    is_check_due: bool,
    /// When the pages may be sound again.
    rechecks: Vec<Instant>,
    /// Whether each link is up and how often it came up, and since when that is so.
    links: (Vec<(bool, u64)>, Instant),
    /// Checks in a row that were cut off.
    cut_offs: u32,
    pause_ends: Instant,
    /// The earliest time to verify other copies.
    verify_due: Instant,
}

impl Watcher {
    fn run(mut self) -> Self {
        let mut rounds = 0u64;
        while self.runs_after(ROUND) {
            rounds += 1;
            self.watched.note_acceptance();
            self.watched.follow_serve_alone();
            if self.are_stores_in_use() {
                self.raise_format_if_due();
                if rounds.is_multiple_of(PAIRING_ROUNDS) {
                    self.renew_pairing();
                }
                self.check_if_due();
                if self.are_links_steady() {
                    self.leave_if_spared();
                }
            }
            if let Some(reason) = self.reason_to_restart() {
                self.watched.restart.send_replace(Some(reason));
            }
        }
        self
    }

    /// Waits, unless the watch is stopped.
    fn runs_after(&self, pause: Duration) -> bool {
        self.stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)
    }

    fn are_stores_in_use(&self) -> bool {
        let Watched { parts, files, .. } = &self.watched;
        parts.storage_failure().is_none()
            && parts.fencing.of_node().is_none()
            && files.replaced().is_none()
    }

    /// With a registry, this only mends a stale `identity` or a lost `copies`.
    fn raise_format_if_due(&mut self) {
        let Watched { parts, dir, tables, .. } = &self.watched;
        let is_due = self.raise_due.is_some_and(|due| Instant::now() >= due);
        if !is_due || !version_raise::may_store(parts, WITH_DIGESTS) {
            return;
        }
        // Earlier releases must refuse the directory before a store writes anything that they cannot read.
        if let Err(error) = identity::raise_format(dir, WITH_DIGESTS) {
            tracing::warn!(%error, "the protection against disk faults cannot be turned on yet");
            self.raise_due = Some(Instant::now() + RETRY_PAUSE);
            return;
        }
        tables.iter().for_each(|table| table.set_cluster_version(WITH_DIGESTS));
        self.raise_due = None;
    }

    fn renew_pairing(&self) {
        if let Err(error) = pairing::renew(&self.watched.dir) {
            tracing::warn!(%error, "an earlier copy of the log would not be refused");
        }
    }

    fn check_if_due(&mut self) {
        let began = Instant::now();
        for _ in 0..self.events.len() {
            match self.events.try_recv() {
                Ok((_, GroupEvent::GroupFaulted { .. })) | Err(TryRecvError::Lagged(_)) => {
                    self.is_check_due = true;
                }
                Ok((_, GroupEvent::CopyInstalled { .. })) => {
                    self.rechecks = RECHECKS.map(|pause| began + pause).into();
                }
                _ => {}
            }
        }
        let is_recheck_due = self.rechecks.extract_if(.., |due| *due <= began).count() > 0;
        self.is_check_due |= is_recheck_due && self.watched.parts.store_damage().flaw().is_some();
        self.is_check_due |= began >= self.pause_ends + CHECK_INTERVAL
            || self.watched.tables.iter().any(LmdbTable::is_suspect);
        if !self.is_check_due || began < self.pause_ends {
            return;
        }
        let checked = self.check();
        // One that was cut off is repeated, if need be by the next start.
        self.is_check_due = checked.is_err();
        self.cut_offs = if checked.is_err() { self.cut_offs + 1 } else { 0 };
        let pause = backoff(self.cut_offs).max(began.elapsed() * PAUSE_FACTOR);
        self.pause_ends = Instant::now() + pause;
        if let Err(error) = checked
            && self.runs_after(Duration::ZERO)
        {
            tracing::error!(
                error = with_causes(&error),
                in_a_row = self.cut_offs,
                retry_seconds = pause.as_secs(),
                "the check of the pages was cut off; a restart would complete it"
            );
        }
    }

    /// Fails the store for damage that a start would not serve, and notes other damage. An error means that it was cut off.
    fn check(&self) -> Result<(), StorageError> {
        let Watched { parts, dir, tables: [log, state], .. } = &self.watched;
        let mut flaw = None;
        for (table, store) in [(log, StoreKind::Log), (state, StoreKind::State)] {
            match table.check_pages(&|| !self.runs_after(Duration::ZERO))? {
                None => {}
                Some(found) if damage::may_serve(dir, found.is_fatal, store == StoreKind::Log) => {
                    let obstacle =
                        damage::obstacle(dir).unwrap_or("it waits until no group needs it");
                    tracing::error!(%found, obstacle, "the damaged data directory stays in use");
                    flaw = Some((store, found.what));
                }
                Some(found) => {
                    parts.storage_failed(found.what);
                    if store == StoreKind::State {
                        self.mark_if_hidden();
                    }
                    return Ok(());
                }
            }
        }
        parts.store_damage().set_flaw(flaw);
        Ok(())
    }

    /// A deletion that was under way may have freed the page with fatal damage, and left a lesser flaw. The next start would
    /// serve that, and need another restart to leave.
    fn mark_if_hidden(&self) {
        let Watched { dir, tables: [_, state], .. } = &self.watched;
        if damage::obstacle(dir).is_none()
            && self.runs_after(ROUND)
            && let Ok(Some(left)) = state.check_pages(&|| !self.runs_after(Duration::ZERO))
            && !left.is_fatal
        {
            self.mark_if_spared(&left.what);
        }
    }

    fn are_links_steady(&mut self) -> bool {
        let links = self.watched.parts.transport.link_status();
        let links = Vec::from_iter(links.iter().map(|link| (link.connected, link.connects)));
        if self.links.0 != links {
            self.links = (links, Instant::now());
        }
        self.links.1.elapsed() >= STEADY_LINKS
    }

    fn leave_if_spared(&mut self) {
        let parts = self.watched.parts.clone();
        let Some(flaw) = parts.store_damage().flaw() else { return };
        let may_leave =
            |this: &Self| damage::obstacle(&this.watched.dir).is_none() && this.is_spared();
        let is_due = Instant::now() >= self.verify_due && rand::random_ratio(1, SURVEY_ROUNDS);
        if !(is_due && may_leave(self) && self.verify_other_copies()) {
            return;
        }
        // That may have taken hours.
        if !(self.are_links_steady() && may_leave(self)) {
            return;
        }
        // It leaves first and then asks again. Of two nodes that do so at once, at least one sees that the other has
        // left, and restarts with its data.
        parts.storage_failed(flaw.clone());
        self.mark_if_spared(&flaw);
    }

    /// Whether each group here has a sound copy elsewhere. This node may have the only sound one of a block.
    fn verify_other_copies(&mut self) -> bool {
        let began = Instant::now();
        let verified = block_on(async {
            let interrupted = async {
                while self.runs_after(Duration::ZERO) && self.are_stores_in_use() {
                    tokio::time::sleep(ROUND / 10).await;
                }
            };
            tokio::select! {
                verified = other_copies::verify_before_leaving(&self.watched.parts) => Some(verified),
                () = interrupted => None,
            }
        });
        self.verify_due = Instant::now() + VERIFY_PAUSE.max(began.elapsed() * PAUSE_FACTOR);
        if let Some(Some(Err(why))) = &verified {
            tracing::error!(%why, "the damaged data directory stays in use: a group has no other sound copy");
        }
        matches!(verified, Some(Some(Ok(()))))
    }

    /// Has the next start set the directory aside. The store must have failed already.
    fn mark_if_spared(&self, flaw: &str) {
        if (0..CONFIRM_TRIES).any(|_| self.runs_after(ROUND) && self.is_spared())
            && let Err(error) = damage::mark(&self.watched.dir, flaw)
        {
            tracing::error!(%error, "the next start will not set the damaged data aside");
        }
    }

    /// Whether every group that votes here has a live majority elsewhere, and can send a snapshot.
    fn is_spared(&self) -> bool {
        let parts = &self.watched.parts;
        let Some(health) = block_on(survey(parts)) else { return false };
        health.registry.is_some()
            && health.groups.iter().all(|(id, group)| {
                // A damaged tree may keep a replaced replica from being deleted. That one gives its group nothing.
                let cell = parts.directory.group(*id);
                let is_replaced = cell.is_some_and(|it| it.is_damaged() && it.has_left());
                let is_here = !is_replaced
                    && (group.voters.contains(&parts.node) || group.asked.contains(&parts.node));
                let others = group.live.iter().filter(|node| **node != parts.node).count();
                !is_here || (2 * others > group.voters.len() && !health.lacks_snapshots(*id))
            })
    }

    fn reason_to_restart(&self) -> Option<String> {
        let Watched { parts, dir, files, .. } = &self.watched;
        let may_set_aside = || damage::obstacle(dir).is_none();
        if let Some(failure) = parts.storage_failure() {
            // This process may hold the only copy of a deleted file, and a start without a directory begins a new cluster.
            return (files.replaced().is_none() || may_set_aside()).then(|| failure.to_owned());
        }
        let fence =
            parts.fencing.of_node().filter(|it| matches!(it, NodeFence::OlderCopy { .. }))?;
        let is_saved = FenceFile::new(dir).load().is_ok_and(|fences| fences.node == Some(fence));
        (is_saved && may_set_aside()).then(|| fence.to_string())
    }

    fn note_stop(&self) {
        if !self.are_stores_in_use() {
            return;
        }
        self.renew_pairing();
        let is_suspect = self.is_check_due || self.watched.tables.iter().any(LmdbTable::is_suspect);
        if !is_suspect
            && self.watched.parts.store_damage().flaw().is_none()
            && let Err(error) = damage::note_clean_stop(&self.watched.dir)
        {
            tracing::warn!(%error, "the next start checks the whole state");
        }
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> Option<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.inspect_err(|error| tracing::warn!(%error, "the cluster is not asked"));
    Some(runtime.ok()?.block_on(work))
}

/// The least pause after this many checks in a row were cut off. Each may have let the file grow, so it rises steeply.
fn backoff(cut_offs: u32) -> Duration {
    let Some(repeats) = cut_offs.checked_sub(1) else { return Duration::ZERO };
    RETRY_PAUSE.saturating_mul(60u32.saturating_pow(repeats)).min(CHECK_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_that_is_cut_off_waits_a_minute_an_hour_and_then_a_day() {
        let seconds = [0, 1, 2, 3, u32::MAX].map(|cut_offs| backoff(cut_offs).as_secs());
        assert_eq!(seconds, [0, 60, 3_600, 86_400, 86_400]);
    }
}
