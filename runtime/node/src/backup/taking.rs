//! Taking a backup: the groups of the catalogue, a few at a time, into a new folder.
//!
//! ```text
//! copy all groups → copy what has changed → find a moment → copy up to it ─ a group has missed it → once more, or that one alone
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_actors::control::maintenance::retried;
use polyraft_core::cluster::cluster_version::{NEWEST, WITH_ENCRYPTED_BACKUPS, WITH_MOMENTS};
use polyraft_core::cluster::registry::Registry;
use polyraft_core::ids::GroupId;
use tokio::time::{Instant, sleep};

use super::files::blocking;
use super::folder::Unfinished;
use super::group_copy::{GroupCopy, Run};
use super::transfer::{
    self, Catalogue, Cluster, Meter, Moment, PassKind, RETRY_MAX, Request, WITHOUT_REGISTRY, each,
};
use super::{
    Backup, BackupError, BackupOptions, FIRST_SETTING, Manifest, MissingGroup, RATE_MIN,
    SavedGroup, history, is_named,
};

/// Groups that are read at once. Each holds a few MiB.
const AT_ONCE: usize = 8;
/// Before each further attempt at the groups that have failed.
const PAUSES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(8)];
/// The longest hold of each attempt at a moment, in milliseconds. A hold needs three round trips between nodes.
const HOLDS_MS: [u64; 5] = [800, 800, 800, 2_000, 5_000];
/// Between two such attempts, for the writers.
const HOLD_PAUSE: Duration = Duration::from_secs(1);
/// After a longer round, what has changed is copied before the moment: nodes keep old rows in memory from then on.
const ROUND_MAX: Duration = Duration::from_secs(5);
/// Most rounds of that kind.
const CATCH_UPS_MAX: usize = 3;
/// Between two signs to the nodes that the backup goes on.
const RENEWAL: Duration = Duration::from_secs(3);

/// A backup under way.
struct Taking<C> {
    run: Run<C>,
    asked: Vec<String>,
    catalogue: Catalogue,
    registry: Bytes,
    copies: BTreeMap<u64, GroupCopy>,
    /// The groups that were given up.
    missing: BTreeMap<u64, MissingGroup>,
    moment: Moment,
    longest_hold_ms: u64,
}

/// See [`crate::Node::backup`].
pub async fn take(
    cluster: &impl Cluster,
    dir: &Path,
    options: BackupOptions,
) -> Result<Backup, BackupError> {
    let BackupOptions { groups: asked, bytes_per_second, keep, progress, encryption } = options;
    if bytes_per_second < RATE_MIN {
        return Err(BackupError::Options(format!(
            "a rate of {bytes_per_second} bytes per second is too low: the least is 1MiB"
        )));
    }
    let began_ms = cluster.now_ms();
    let (catalogue, registry) = transfer::catalogue_so_far(cluster).await?;
    if encryption.is_some() && catalogue.cluster_version < WITH_ENCRYPTED_BACKUPS {
        return Err(BackupError::Options(format!(
            "an encrypted backup needs cluster version {WITH_ENCRYPTED_BACKUPS}, as earlier releases cannot restore it; the cluster has {}",
            catalogue.cluster_version
        )));
    }
    let meter = Meter::new("copying", catalogue.select(&asked)?.len(), bytes_per_second, &progress);
    let (above, name) = (dir.to_owned(), catalogue.cluster.clone());
    let known = (!catalogue.lacks_registry()).then(|| decoded(&registry));
    let opened =
        blocking(move || Unfinished::open(&above, (&name, known.as_ref()), began_ms, encryption));
    let folder = Arc::new(opened.await?);
    let number = catalogue.number.filter(|_| catalogue.cluster_version >= WITH_MOMENTS);
    let run = Run { cluster: cluster.clone(), folder: folder.clone(), meter, number };
    let (copies, missing, moment) = Default::default();
    let mut taking =
        Taking { run, asked, catalogue, registry, copies, missing, moment, longest_hold_ms: 0 };
    taking.copy_all().await?;
    let (manifest, registry) = (taking.manifest(began_ms).await, taking.registry);
    let backup = blocking(move || {
        let mut backup = folder.finish(manifest, registry)?;
        if let Some(keep) = keep.filter(|_| backup.manifest.is_complete()) {
            backup.notes = history::prune(&folder.above, &backup, keep.get())?;
        }
        Ok(backup)
    });
    let backup = backup.await?;
    if backup.manifest.is_complete()
        && let Err(error) =
            transfer::insist(cluster, Request::Complete { began_ms }, Bytes::new()).await
    {
        tracing::warn!(%error, "the backup is complete, but the cluster has not noted its time");
    }
    let longest_hold = Duration::from_millis(taking.longest_hold_ms);
    Ok(Backup { copied_bytes: taking.run.meter.bytes(), longest_hold, ..backup })
}

/// A backup goes on without one that it cannot read, and saves its bytes.
fn decoded(registry: &[u8]) -> Registry {
    transfer::registry_of(registry)
        .inspect_err(
            |error| tracing::warn!(%error, "the backup does not know the cluster's topics"),
        )
        .unwrap_or_default()
}

async fn renew(cluster: &impl Cluster, backup: u64) -> Infallible {
    loop {
        sleep(RENEWAL).await;
        // The passes notice a node that does not answer.
        let _ = cluster.ask(Request::Renew { backup }, Bytes::new()).await;
    }
}

impl<C: Cluster> Taking<C> {
    async fn copy_all(&mut self) -> Result<(), BackupError> {
        self.follow_catalogue().await?;
        let Some(backup) = self.run.number else { return self.copy_apart().await };
        let cluster = self.run.cluster.clone();
        let copied = tokio::select! {
            biased;
            copied = Box::pin(async {
                self.copy_together(backup).await?;
                self.copy_apart().await
            }) => copied,
            never = renew(&cluster, backup) => match never {},
        };
        // Otherwise the nodes forget it within a minute.
        let _ = cluster.ask(Request::End { backup }, Bytes::new()).await;
        copied
    }

    /// Brings as many groups as it can to one moment.
    async fn copy_together(&mut self, backup: u64) -> Result<(), BackupError> {
        let mut began = Instant::now();
        self.insist(self.ids(|_| true), PassKind::Changes).await?;
        for _ in 0..CATCH_UPS_MAX {
            if std::mem::replace(&mut began, Instant::now()).elapsed() > ROUND_MAX {
                self.run.meter.restart("catching up", self.copies.len());
                self.insist(self.ids(|_| true), PassKind::Changes).await?;
            }
        }
        let mut stage = "copying up to one moment";
        for hold_ms in HOLDS_MS {
            self.read_catalogue().await?;
            self.insist(self.ids(|it| !it.has_source()), PassKind::Changes).await?;
            let request = Request::Moment { backup, hold_ms };
            self.moment = transfer::parsed(
                &transfer::insist(&self.run.cluster, request, Bytes::new()).await?,
            )?;
            self.longest_hold_ms = self.longest_hold_ms.max(self.moment.held_ms);
            // A group that was created just before the moment belongs to it.
            self.read_catalogue().await?;
            let is_pinned = |it: &GroupCopy| {
                it.has_source() && self.moment.entries.contains_key(&it.saved().group)
            };
            let pinned = self.ids(|it| is_pinned(it) && !self.is_at_moment(it));
            self.run.meter.restart(stage, pinned.len());
            self.round(pinned, PassKind::Pinned).await?;
            let late = self.ids(|it| !self.is_at_moment(it));
            if late.is_subset(&self.moment.without_quorum) {
                break;
            }
            stage = "some groups have missed the moment; copying up to a new one";
            sleep(HOLD_PAUSE).await;
            // This also finds the groups that their nodes have forgotten.
            self.round(late, PassKind::Changes).await?;
        }
        Ok(())
    }

    /// Copies each of the other groups as of an entry of its own.
    async fn copy_apart(&mut self) -> Result<(), BackupError> {
        let registry = decoded(&self.registry);
        let is_first = |group: &u64| {
            let topic = registry.partition_of(GroupId::new(*group));
            topic.is_some_and(|(topic, _)| topic.config().settings.contains_key(FIRST_SETTING))
        };
        let (first, others) = self.ids(|it| !self.is_at_moment(it)).into_iter().partition(is_first);
        self.insist(first, PassKind::Alone).await?;
        self.insist(others, PassKind::Alone).await
    }

    fn ids(&self, is_chosen: impl Fn(&GroupCopy) -> bool) -> BTreeSet<u64> {
        self.copies.iter().filter(|(_, copy)| is_chosen(copy)).map(|(id, _)| *id).collect()
    }

    fn is_at_moment(&self, copy: &GroupCopy) -> bool {
        copy.entry()
            .is_some_and(|entry| self.moment.entries.get(&copy.saved().group) == Some(&entry))
    }

    async fn round(&mut self, groups: BTreeSet<u64>, kind: PassKind) -> Result<(), BackupError> {
        let chosen = Vec::from_iter(groups.iter().filter_map(|id| self.copies.remove(id)));
        let done = each(chosen, AT_ONCE, |copy| {
            let run = self.run.clone();
            async move {
                let copy = copy.pass(&run, kind).await?;
                run.meter.add(copy.failure.is_none().into(), 0);
                Ok::<_, BackupError>((copy.saved().group, copy))
            }
        });
        self.copies.extend(done.await?);
        Ok(())
    }

    /// The same, but a group that fails is tried again after the others, and in the end is given up.
    async fn insist(
        &mut self,
        mut groups: BTreeSet<u64>,
        kind: PassKind,
    ) -> Result<(), BackupError> {
        let has_failed = |it: &GroupCopy| {
            it.failure.is_some() || kind == PassKind::Alone && it.entry().is_none()
        };
        for pause in [Duration::ZERO].into_iter().chain(PAUSES) {
            if groups.is_empty() {
                break;
            }
            sleep(pause).await;
            self.round(groups.clone(), kind).await?;
            groups = &groups & &self.ids(has_failed);
            if !groups.is_empty() {
                // If the node itself is gone, this fails, and the next run goes on.
                let (now, _) =
                    retried(RETRY_MAX, || transfer::catalogue_so_far(&self.run.cluster)).await?;
                let removed = &groups - &now.groups.iter().map(|(id, ..)| *id).collect();
                self.copies.retain(|id, _| !removed.contains(id));
                groups = &groups - &removed;
                self.catalogue.lost = now.lost;
            }
        }
        for copy in groups.iter().filter_map(|id| self.copies.remove(id)) {
            let why = copy.failure.as_ref().map(ToString::to_string);
            let why = why.unwrap_or_else(|| "it replaces its data faster than it is read".into());
            self.missing.insert(
                copy.saved().group,
                MissingGroup { title: copy.saved().title.clone(), why },
            );
        }
        Ok(())
    }

    async fn read_catalogue(&mut self) -> Result<(), BackupError> {
        let read = retried(RETRY_MAX, || transfer::catalogue_so_far(&self.run.cluster)).await?;
        (self.catalogue, self.registry) = read;
        self.follow_catalogue().await
    }

    /// Adds the groups that are new, and drops those that were removed.
    async fn follow_catalogue(&mut self) -> Result<(), BackupError> {
        let mut wanted = self.catalogue.select(&[])?;
        wanted.retain(|it| self.is_asked(it.names()));
        let ids = BTreeSet::from_iter(wanted.iter().map(|it| it.group));
        self.copies.retain(|id, _| ids.contains(id));
        self.missing.retain(|id, _| ids.contains(id));
        wanted.retain(|it| {
            !self.copies.contains_key(&it.group) && !self.missing.contains_key(&it.group)
        });
        let new = each(wanted, AT_ONCE, |group| {
            let Run { folder, number, meter, .. } = self.run.clone();
            // Reading an earlier backup may take minutes.
            meter.add(0, 0);
            blocking(move || Ok((group.group, GroupCopy::new(&folder, group, number.is_some())?)))
        });
        self.copies.extend(new.await?);
        Ok(())
    }

    fn is_asked(&self, group: (u64, &str, &str)) -> bool {
        self.asked.is_empty() || self.asked.iter().any(|asked| is_named(asked, group))
    }

    async fn manifest(&self, began_ms: u64) -> Manifest {
        let groups = Vec::from_iter(self.copies.values().map(|copy| {
            let is_at_moment = self.is_at_moment(copy);
            let is_confirmed = is_at_moment || copy.saved().is_confirmed;
            SavedGroup { is_at_moment, is_confirmed, ..copy.saved().clone() }
        }));
        let why = match self.catalogue.lacks_registry() {
            true => WITHOUT_REGISTRY,
            false => "it is lost: restore it from an earlier backup, or recreate it empty",
        };
        let lost = self.catalogue.lost.iter().filter(|title| self.is_asked((0, "", title)));
        let lost = lost.map(|title| MissingGroup { title: title.clone(), why: why.into() });
        Manifest {
            cluster: self.catalogue.cluster.clone(),
            cluster_version: final_version(&self.run.cluster, self.catalogue.cluster_version).await,
            began_ms,
            ended_ms: self.run.cluster.now_ms(),
            is_of_all_groups: self.asked.is_empty(),
            registry_crc32c: 0,
            moment_ms: groups.iter().any(|it| it.is_at_moment).then_some(self.moment.time_ms),
            recipients: self.run.folder.encryption.iter().flat_map(|it| it.recipients()).collect(),
            groups,
            missing: self.missing.values().cloned().chain(lost).collect(),
        }
    }
}

/// The cluster version after all groups are saved. If it has risen from `first` meanwhile, some may have newer formats.
async fn final_version(cluster: &impl Cluster, first: u32) -> u32 {
    if first >= NEWEST {
        return first;
    }
    match transfer::catalogue_so_far(cluster).await {
        // A node's own version follows the registry's a moment later, and other nodes may be ahead of it.
        Ok((catalogue, registry)) => {
            decoded(&registry).version().max(catalogue.cluster_version).max(first)
        }
        Err(error) => {
            tracing::warn!(%error, "the cluster version is unknown: earlier releases may refuse this backup");
            NEWEST
        }
    }
}
