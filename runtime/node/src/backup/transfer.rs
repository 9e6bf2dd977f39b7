//! Transfer: the requests by which a backup leaves a cluster and returns, and one group's stream in either direction.
//!
//! ```text
//! files ⇄ download, upload ─Request→ Cluster: a Node, or its admin interface ─→ the node with the replica
//! ```
//!
//! For the `polyraft` binary and the simulator; no part of the stable API.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use polyraft_actors::control::maintenance::{Outcome, Refused, Unavailable, retried};
pub use polyraft_core::cluster::registry::Restoration;
use polyraft_core::cluster::registry::{Command, Registry, codec};
pub use polyraft_core::maintenance::PART_BYTES_MAX;
use polyraft_core::maintenance::frames::{self, Decoder};
use polyraft_core::maintenance::proto::Version;
pub use polyraft_core::ports::Chunk;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::manifest::REGISTRY_TITLE;
use super::{BackupError, Progress, ProgressHook, SavedGroup};

/// How long a step is repeated while the cluster is unavailable: an election, or a restart of the node that is asked.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(15);
/// How long the earlier replicas of a group may take to be deleted.
pub(super) const DELETION_MAX: Duration = Duration::from_secs(600);
/// Longest pause for the rate. A node forgets a snapshot that is not read.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// What is read again of a group, beside four times its size, before it is given up.
const REPEATED_BYTES_MAX: u64 = 1 << 30;

/// Why the catalogue of a node that [lacks the registry](Catalogue::lacks_registry) is incomplete.
pub(super) const WITHOUT_REGISTRY: &str = "no replica of the registry answers this node, so it knows only its own groups outside of topics";

/// Answers requests.
pub trait Cluster: Clone + Send + Sync + 'static {
    /// The answer: JSON, or bytes of a backup.
    fn ask(&self, request: Request, body: Bytes) -> impl Future<Output = Outcome<Bytes>> + Send;

    /// The time that names a backup, in milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
    }
}

/// Has this thread do the file operations of backups itself, so that a simulation repeats.
pub fn block_in_place() {
    super::files::BLOCKS_IN_PLACE.set(true);
}

/// One step. Each may be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Request {
    /// A `Catalogue`, a line end, and the registry.
    Catalogue,
    /// Begins a group's snapshot, unless it has the version in the body.
    Open {
        group: u64,
    },
    /// Begins the `Pass` in the body. This and the next three need cluster version 13.
    Pass {
        backup: u64,
        group: u64,
    },
    /// Holds the backup's groups, and answers with their `Moment`.
    Moment {
        backup: u64,
        hold_ms: u64,
    },
    Renew {
        backup: u64,
    },
    End {
        backup: u64,
    },
    Read {
        node: u64,
        ticket: u64,
        offset: u64,
    },
    Complete {
        began_ms: u64,
    },
    /// The `Target` of the restoration in the body.
    Look,
    /// Carries that restoration out. `label` is for the audit log.
    Begin {
        replaces: bool,
        label: String,
    },
    Write {
        node: u64,
        group: u64,
        replica: u64,
        offset: u64,
    },
    /// The restore of the groups in the body has ended. Needs cluster version 13.
    Finish,
    /// The groups in the body are about to be replaced, although they were restored from the same backup. Likewise.
    Forget,
}

impl Request {
    /// Its method and its path on the admin interface.
    pub fn route(&self) -> (&'static str, String) {
        match self {
            Self::Catalogue => ("GET", "/backup/catalogue".into()),
            Self::Open { group } => ("POST", format!("/backup/groups/{group}")),
            Self::Pass { backup, group } => ("POST", format!("/backup/groups/{group}/{backup}")),
            Self::Moment { backup, hold_ms } => {
                ("POST", format!("/backup/moment/{backup}/{hold_ms}"))
            }
            Self::Renew { backup } => ("GET", format!("/backup/renewal/{backup}")),
            Self::End { backup } => ("POST", format!("/backup/end/{backup}")),
            Self::Read { node, ticket, offset } => {
                ("GET", format!("/backup/parts/{node}/{ticket}/{offset}"))
            }
            Self::Complete { began_ms } => ("POST", format!("/backup/complete/{began_ms}")),
            Self::Finish => ("POST", "/restore/finish".into()),
            Self::Forget => ("POST", "/restore/forget".into()),
            Self::Look => ("PUT", "/restore/target".into()),
            Self::Begin { replaces: false, label } => ("POST", format!("/restore/fill/{label}")),
            Self::Begin { replaces: true, label } => ("POST", format!("/restore/replace/{label}")),
            Self::Write { node, group, replica, offset } => {
                ("PUT", format!("/restore/parts/{node}/{group}/{replica}/{offset}"))
            }
        }
    }

    /// The request with this route.
    pub fn at(method: &str, path: &str) -> Option<Self> {
        let words: Vec<&str> = path.split('/').skip(1).collect();
        let number = |at: usize| words.get(at)?.parse().ok();
        let request = match words[..] {
            ["backup", "catalogue"] => Self::Catalogue,
            ["backup", "groups", _] => Self::Open { group: number(2)? },
            ["backup", "groups", _, _] => Self::Pass { backup: number(3)?, group: number(2)? },
            ["backup", "moment", ..] => Self::Moment { backup: number(2)?, hold_ms: number(3)? },
            ["backup", "renewal", _] => Self::Renew { backup: number(2)? },
            ["backup", "end", _] => Self::End { backup: number(2)? },
            ["backup", "parts", ..] => {
                Self::Read { node: number(2)?, ticket: number(3)?, offset: number(4)? }
            }
            ["backup", "complete", _] => Self::Complete { began_ms: number(2)? },
            ["restore", "finish"] => Self::Finish,
            ["restore", "forget"] => Self::Forget,
            ["restore", "target"] => Self::Look,
            ["restore", "parts", ..] => Self::Write {
                node: number(2)?,
                group: number(3)?,
                replica: number(4)?,
                offset: number(5)?,
            },
            ["restore", how, label] => {
                Self::Begin { replaces: how == "replace", label: label.into() }
            }
            _ => return None,
        };
        (request.route() == (method, path.to_owned())).then_some(request)
    }
}

/// A group's name as far as it can stand in a path.
pub(super) fn label(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_")
}

/// A cluster and its groups.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Catalogue {
    pub cluster: String,
    pub cluster_version: u32,
    /// Each one's id, name and title.
    pub groups: Vec<(u64, String, String)>,
    /// The titles of the partitions that their topics lack. Or [`REGISTRY_TITLE`], and those that cannot be saved without it.
    #[serde(default)]
    pub lost: Vec<String>,
    /// A random number for a backup that begins now.
    pub number: Option<u64>,
}

/// The next pass over a group.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Pass {
    pub kind: PassKind,
    /// The node of the pass before.
    pub source: Option<u64>,
    /// Nodes to ask last.
    pub avoided: Vec<u64>,
    /// The index, term and time of the state that the backup has.
    pub unless: Option<(u64, u64, u64)>,
    /// For a new source: the id, length and checksum of each state file that the backup has.
    pub files: Vec<(u64, u64, u32)>,
}

/// Where a pass ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) enum PassKind {
    /// Anywhere.
    Changes,
    /// At the last moment that was found.
    Pinned,
    /// At an entry of its own, with every acknowledged write if the group has a quorum.
    #[default]
    Alone,
}

/// The entries at which groups have stood at one time.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Moment {
    /// Each group's index and term.
    pub entries: BTreeMap<u64, (u64, u64)>,
    pub without_quorum: BTreeSet<u64>,
    pub time_ms: u64,
    pub held_ms: u64,
}

/// A snapshot that was begun.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Opened {
    pub(super) node: u64,
    /// 0 if the group has not changed.
    pub(super) ticket: u64,
    pub(super) written_ms: u64,
    /// Whether the group has a quorum.
    pub is_confirmed: bool,
    /// Whether it has only what has changed since the pass before.
    #[serde(default)]
    pub(super) is_increment: bool,
    /// Whether it has no ticket although the group has changed: own storage is read only at a pin.
    #[serde(default)]
    pub(super) is_deferred: bool,
}

/// What has a group's name in the cluster, ascending by what a restore would delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub(super) enum Holds {
    /// No group.
    #[default]
    Absent,
    /// A group without data.
    Nothing,
    /// The same backup, not yet on all replicas.
    Copying,
    /// The same backup, and what was written since.
    Restored,
    Data,
}

/// Where a restore goes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Target {
    pub holds: Holds,
    /// Why its replicas cannot all be deleted and made now.
    pub obstacle: Option<String>,
    /// What the operator must see to afterwards.
    pub warning: Option<String>,
    /// Whether another topic has its topic's name. The first partition's `holds` is then that of this whole topic.
    #[serde(default)]
    pub replaces_topic: bool,
    /// A node that has yet to delete a replica of the earlier state.
    pub undeleted: Option<u64>,
    /// The group's id, from cluster version 13 on.
    pub group: Option<u64>,
    /// Whether a restore of the same backup has begun with it and has not ended.
    #[serde(default)]
    pub is_unfinished: bool,
    /// Whether any of its replicas is faulted.
    #[serde(default)]
    pub is_faulted: bool,
}

/// The replica that receives a backup.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Seed {
    pub node: u64,
    pub group: u64,
    pub replica: u64,
}

pub(super) fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("it is plain data").into()
}

/// The registry behind a catalogue. It is empty if the cluster has none yet.
pub(super) fn registry_of(bytes: &[u8]) -> Outcome<Registry> {
    if bytes.is_empty() {
        return Ok(Registry::default());
    }
    codec::decode_registry(bytes).map_err(|error| {
        Refused(format!("the cluster's registry cannot be read ({error}): use its release"))
    })
}

pub(super) fn parsed<T: DeserializeOwned>(json: &[u8]) -> Outcome<T> {
    serde_json::from_slice(json)
        .map_err(|error| Refused(format!("not a message of polyraft's backups: {error}")))
}

pub(super) async fn insist(
    cluster: &impl Cluster,
    request: Request,
    body: Bytes,
) -> Outcome<Bytes> {
    retried(RETRY_MAX, || cluster.ask(request.clone(), body.clone())).await
}

/// The catalogue, and the registry's bytes.
pub(super) async fn catalogue(cluster: &impl Cluster) -> Outcome<(Catalogue, Bytes)> {
    let (catalogue, registry) = catalogue_so_far(cluster).await?;
    match catalogue.lacks_registry() {
        true => Err(Unavailable(format!("{WITHOUT_REGISTRY}: ask another node"))),
        false => Ok((catalogue, registry)),
    }
}

/// The same for a backup, which saves what is left without a registry.
pub(super) async fn catalogue_so_far(cluster: &impl Cluster) -> Outcome<(Catalogue, Bytes)> {
    let mut answer = cluster.ask(Request::Catalogue, Bytes::new()).await?;
    let line =
        answer.split_to(answer.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1));
    Ok((parsed(&line)?, answer))
}

impl Catalogue {
    /// Whether the cluster has a registry, of which no replica has answered the node since its start.
    pub fn lacks_registry(&self) -> bool {
        self.lost.iter().any(|title| title == REGISTRY_TITLE)
    }

    /// The ids and names of the groups that are `asked` for; of all, if none is.
    pub fn select(&self, asked: &[String]) -> Result<Vec<SavedGroup>, BackupError> {
        let all = self.groups.iter().cloned();
        let mut all = Vec::from_iter(all.map(|(group, name, title)| SavedGroup {
            group,
            name,
            title,
            ..SavedGroup::default()
        }));
        if all.is_empty() {
            return Err(BackupError::Options(
                "this node knows of no group: ask another node".into(),
            ));
        }
        if let Some(unknown) = asked.iter().find(|asked| !all.iter().any(|it| it.is_named(asked))) {
            return Err(BackupError::Options(match self.lacks_registry() {
                true => format!("{unknown:?} cannot be saved: {WITHOUT_REGISTRY}"),
                false => format!("the cluster has no group or topic {unknown:?}"),
            }));
        }
        all.retain(|it| asked.is_empty() || asked.iter().any(|asked| it.is_named(asked)));
        Ok(all)
    }
}

/// The ids and names of the cluster's groups that are `asked` for; of all, if none is.
pub async fn named_groups(
    cluster: &impl Cluster,
    asked: &[String],
) -> Result<Vec<SavedGroup>, BackupError> {
    catalogue(cluster).await?.0.select(asked)
}

/// Counts what all groups of a stage have done, tells of it, and limits their rate.
#[derive(Debug, Clone)]
pub struct Meter {
    counted: Arc<Mutex<(Progress, Instant)>>,
    bytes_per_second: u64,
    hook: ProgressHook,
}

impl Meter {
    /// For `groups` groups.
    pub fn new(
        stage: &'static str,
        groups: usize,
        bytes_per_second: u64,
        hook: &ProgressHook,
    ) -> Self {
        let progress = Progress { stage, groups, ..Progress::default() };
        let counted = Arc::new(Mutex::new((progress, Instant::now())));
        let meter = Self { counted, bytes_per_second, hook: hook.clone() };
        meter.add(0, 0);
        meter
    }

    /// Counts groups that are done, and bytes.
    pub fn add(&self, groups: usize, bytes: u64) {
        let (progress, _) = &mut *self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        (progress.done, progress.bytes) =
            (progress.groups.min(progress.done + groups), progress.bytes + bytes);
        self.hook.0.iter().for_each(|hook| hook(*progress));
    }

    /// Begins another stage, and goes on counting bytes.
    pub(super) fn restart(&self, stage: &'static str, groups: usize) {
        let (progress, _) = &mut *self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        *progress = Progress { stage, groups, done: 0, bytes: progress.bytes };
    }

    pub(super) fn bytes(&self) -> u64 {
        self.counted.lock().unwrap_or_else(PoisonError::into_inner).0.bytes
    }

    async fn pace(&self, bytes: usize) {
        let (now, cost) =
            (Instant::now(), Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64));
        let until = {
            let (_, paid) = &mut *self.counted.lock().unwrap_or_else(PoisonError::into_inner);
            *paid = (*paid + cost).clamp(now, now + PAUSE_MAX);
            *paid
        };
        sleep_until(until).await;
    }
}

/// Begins a group's snapshot, unless the group has this version.
pub async fn open(cluster: &impl Cluster, group: u64, unless: Option<Version>) -> Outcome<Opened> {
    let unless = unless.map(|it| (it.index, it.term, it.time_ms));
    parsed(&cluster.ask(Request::Open { group }, json(&unless)).await?)
}

/// A snapshot or a pass that is being read.
pub struct Download {
    opened: Opened,
    decoder: Decoder,
    offset: u64,
    /// Bytes behind the first reading of all rows. They are not paced: they must be read faster than the group writes.
    repeated: Option<u64>,
    /// The key that the first reading has reached.
    reached: Bytes,
}

impl Download {
    /// Of one that has a ticket.
    pub fn new(opened: Opened) -> Self {
        let repeated = opened.is_increment.then_some(0);
        Self { opened, decoder: Decoder::default(), offset: 0, repeated, reached: Bytes::new() }
    }

    /// The next chunk, checked. The last one has a cut, if all of them show one entry.
    pub async fn next(&mut self, cluster: &impl Cluster, meter: &Meter) -> Outcome<Option<Chunk>> {
        let Opened { node, ticket, is_increment, .. } = self.opened;
        loop {
            let damaged = |error| Refused(format!("a chunk is damaged: {error}"));
            if let Some(chunk) = self.decoder.take().map_err(damaged)? {
                match chunk.range.as_ref().map(|range| range.upto.clone()) {
                    Some(Some(upto)) if upto > self.reached => self.reached = upto,
                    Some(_) => _ = self.repeated.get_or_insert(0),
                    None => {}
                }
                return Ok(Some(chunk));
            }
            let read = Request::Read { node, ticket, offset: self.offset };
            let part = insist(cluster, read, Bytes::new()).await?;
            if part.is_empty() {
                let early = || Refused("the snapshot ends early".into());
                return self.decoder.is_empty().then_some(None).ok_or_else(early);
            }
            self.decoder.push(&part);
            self.offset += part.len() as u64;
            meter.add(0, part.len() as u64);
            let Some(repeated) = &mut self.repeated else {
                meter.pace(part.len()).await;
                continue;
            };
            *repeated += part.len() as u64;
            // A node of release 0.1.2 goes on for as long as rows change.
            if !is_increment && *repeated > REPEATED_BYTES_MAX + 4 * (self.offset - *repeated) {
                return Err(Refused("it changes faster than it can be read".into()));
            }
        }
    }
}

fn encoded(restoration: &Restoration) -> Bytes {
    codec::encode_command(&Command::Restore(Box::new(restoration.clone())))
}

pub(super) async fn look(cluster: &impl Cluster, restoration: &Restoration) -> Outcome<Target> {
    parsed(&insist(cluster, Request::Look, encoded(restoration)).await?)
}

/// A group that awaits its snapshot.
pub struct Upload {
    pub(super) seed: Seed,
    /// Whether its earlier replicas are known to be deleted. Otherwise the first part waits for that.
    pub(super) is_cleared: bool,
    offset: u64,
}

impl Upload {
    /// Empties or creates it.
    pub async fn begin(
        cluster: &impl Cluster,
        restoration: &Restoration,
        replaces: bool,
    ) -> Outcome<Self> {
        let begin = Request::Begin { replaces, label: label(restoration.name()) };
        Ok(Self {
            seed: parsed(&insist(cluster, begin, encoded(restoration)).await?)?,
            is_cleared: false,
            offset: 0,
        })
    }

    /// Sends the next chunk. The group starts after the one with the cut.
    pub async fn send(
        &mut self,
        cluster: &impl Cluster,
        chunk: Chunk,
        meter: &Meter,
    ) -> Outcome<()> {
        let (Seed { node, group, replica }, frame) = (self.seed, frames::encode(chunk));
        for part in frame.chunks(PART_BYTES_MAX) {
            let write = Request::Write { node, group, replica, offset: self.offset };
            let within =
                if self.offset == 0 && !self.is_cleared { DELETION_MAX } else { RETRY_MAX };
            let attempt = || {
                meter.add(0, 0);
                cluster.ask(write.clone(), frame.slice_ref(part))
            };
            retried(within, attempt).await?;
            self.offset += part.len() as u64;
            meter.add(0, part.len() as u64);
        }
        Ok(())
    }
}

/// Runs `step` for each item, `at_once` at a time. The first error ends it.
pub async fn each<
    I,
    T: Send + 'static,
    E: Send + 'static,
    F: Future<Output = Result<T, E>> + Send + 'static,
>(
    items: impl IntoIterator<Item = I>,
    at_once: usize,
    step: impl Fn(I) -> F,
) -> Result<Vec<T>, E> {
    let (mut items, mut running, mut done) = (items.into_iter(), JoinSet::new(), Vec::new());
    loop {
        for item in items.by_ref().take(at_once - running.len()) {
            running.spawn(step(item));
        }
        match running.join_next().await {
            Some(Ok(outcome)) => done.push(outcome?),
            Some(Err(error)) => std::panic::resume_unwind(error.into_panic()),
            None => return Ok(done),
        }
    }
}
