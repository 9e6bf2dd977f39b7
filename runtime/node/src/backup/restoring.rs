//! Restoring a backup, importing rows from elsewhere, and making lost partitions anew.
//!
//! Not here: the steps in the cluster (`filling`).

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_actors::control::maintenance::Refused;
use polyraft_core::cluster::cluster_version::WITH_MOMENTS;
use polyraft_core::cluster::placement::is_plain_name;
use polyraft_core::cluster::registry::Registry;
use polyraft_core::cluster::topic::{PartitionName, TOPIC_NAME_BYTES_MAX};
use polyraft_core::entry::{Configuration, Member};
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
use polyraft_core::ports::{Chunk, Cut};

use super::files::{self, blocking};
use super::filling::{AT_ONCE, Filled, Job, fill};
use super::manifest::{check_unambiguous, is_named};
use super::transfer::{self, Cluster, Meter, Restoration, each};
use super::{
    Backup, BackupError, Manifest, ProgressHook, RestoreOptions, Restored, SavedGroup, group_files,
    history, listed,
};

/// Bytes of imported rows in one chunk.
const CHUNK_BYTES: usize = 1 << 20;
/// The source of a partition that was made anew.
const NO_SOURCE: u64 = 1;
/// How often a restore looks whether a new cluster has raised its version, and the pause between.
const VERSION_POLLS: (u32, Duration) = (20, Duration::from_millis(250));
/// The warning of a restore that could not give topics its settings.
const WITHOUT_SETTINGS: &str = "below cluster version 13, retention may delete restored records at once, and lost offsets are \
     given again: reset the offsets of their consumers";

/// See [`crate::Node::restore`].
pub async fn restore(
    cluster: &impl Cluster,
    dir: &Path,
    options: RestoreOptions,
) -> Result<Restored, BackupError> {
    let (above, asked) = (dir.to_owned(), options.groups.clone());
    let found = blocking(move || {
        let backup = history::choose(&above, &asked)?;
        Ok((files::read_registry(&backup)?, backup))
    });
    let (registry, backup) = found.await?;
    check_has_key(&backup, &options)?;
    let (catalogue, present) = transfer::catalogue(cluster).await?;
    let left_out = history::left_out_partitions(&backup.manifest, &registry);
    let groups = select(&backup, &left_out, &catalogue.cluster, &options)?;
    let present = transfer::registry_of(&present)?;
    let restorations = described(&groups, (&registry, &present), &options)?;
    let restorations = with_settings(restorations, (&registry, &present), &options);
    check_version(cluster, &backup.manifest, &restorations, &options).await?;
    let may_be_repetition = match options.replace {
        true => !options.anew,
        false => has_notes(&present),
    };
    if backup.dir != dir && may_be_repetition {
        check_no_other_restore(&present, &groups, &restorations, dir, &backup.dir).await?;
    }
    let meter = Meter::new("verifying", groups.len(), u64::MAX, &options.progress);
    let checks = each(groups.clone(), AT_ONCE, |group| {
        let (dir, meter, key) = (backup.dir.clone(), meter.clone(), options.decryption.clone());
        blocking(move || {
            group_files::check(&dir, &group, &key).map(|()| meter.add(1, group.total_bytes()))
        })
    });
    checks.await?;
    let mut warnings = backup.notes.clone();
    if groups.len() > 1 && groups.iter().any(|it| !it.is_at_moment) {
        warnings.push("the groups are not of one moment: what spans several may not add up".into());
    }
    let has_topics = restorations
        .iter()
        .filter_map(Restoration::topic)
        .any(|it| options.settings.contains_key(it.kind()));
    let topic_of = |it: &Restoration| it.topic().map(|topic| topic.id());
    let with_first =
        BTreeSet::from_iter(restorations.iter().filter(|it| it.index() == Some(0)).map(topic_of));
    let job = |(group, restoration): (SavedGroup, Restoration)| Job {
        is_of_whole_topic: with_first.contains(&topic_of(&restoration))
            && (options.groups.is_empty() && left_out.is_empty()
                || is_topic_named(&group, &options)),
        restoration: Arc::new(restoration),
        bytes: group.total_bytes(),
        chunks: Box::new(group_files::snapshot(
            backup.dir.clone(),
            group,
            options.decryption.clone(),
        )),
    };
    let jobs = groups.into_iter().zip(restorations).map(job).collect();
    let filled = fill(cluster, jobs, &options).await?;
    warnings.extend(filled.warnings);
    // A new cluster has raised its version meanwhile.
    let has_settings = has_topics
        && (catalogue.cluster_version >= WITH_MOMENTS
            || transfer::catalogue(cluster).await?.0.cluster_version >= WITH_MOMENTS);
    if has_topics && !has_settings {
        warnings.push(WITHOUT_SETTINGS.into());
    }
    let Filled { restored, replaced, skipped, copying, faulted, .. } = filled;
    Ok(Restored { backup, restored, replaced, skipped, copying, faulted, warnings, has_settings })
}

fn check_has_key(backup: &Backup, options: &RestoreOptions) -> Result<(), BackupError> {
    if options.decryption.is_some() || !backup.manifest.groups.iter().any(SavedGroup::is_encrypted)
    {
        return Ok(());
    }
    let keys = listed(&backup.manifest.recipients);
    let why = format!("it is encrypted, and needs the private key of {keys}");
    Err(BackupError::Unfit { dir: backup.dir.clone(), why })
}

/// See [`RestoreOptions::settings`] and [`RestoreOptions::topic_settings`].
fn with_settings(
    restorations: Vec<Restoration>,
    (saved, present): (&Registry, &Registry),
    options: &RestoreOptions,
) -> Vec<Restoration> {
    let mut topics = Vec::from_iter(restorations.iter().filter_map(Restoration::topic));
    topics.sort_by_key(|topic| topic.id());
    topics.dedup_by_key(|topic| topic.id());
    let by_topic =
        options.topic_settings.map(|hook| hook(saved, present, &topics)).unwrap_or_default();
    let add = |it: Restoration| {
        let own = it.topic().and_then(|topic| by_topic.get(&topic.id()));
        let all = own.into_iter().chain(options.settings.get(it.kind())).flatten();
        let all = all.map(|(name, value)| (name.clone(), value.clone())).collect();
        it.with_settings(all)
    };
    restorations.into_iter().map(add).collect()
}

/// See [`RestoreOptions::state_versions`].
async fn check_version(
    cluster: &impl Cluster,
    manifest: &Manifest,
    restorations: &[Restoration],
    options: &RestoreOptions,
) -> Result<(), BackupError> {
    let versions = restorations.iter().filter_map(|it| options.state_versions.get(it.kind()));
    let Some(&needed) = versions.flatten().filter(|it| **it <= manifest.cluster_version).max()
    else {
        return Ok(());
    };
    let mut version = 0;
    for _ in 0..VERSION_POLLS.0 {
        version = transfer::catalogue(cluster).await?.0.cluster_version;
        if version >= needed {
            return Ok(());
        }
        tokio::time::sleep(VERSION_POLLS.1).await;
    }
    let advice = match version {
        0 => "if this node is new and has not joined yet, try again or ask another node",
        _ => "upgrade all nodes, and end any hold by `polyraft cluster raise-version`",
    };
    let why = format!(
        "this backup's topics need cluster version {needed}, and the cluster has {version}: {advice}"
    );
    Err(Refused(why).into())
}

/// Whether the registry stores which restores are unfinished.
fn has_notes(present: &Registry) -> bool {
    present.version() >= WITH_MOMENTS
}

/// The source of the unfinished restore of the group that has this name now. Without notes, any restore may be unfinished.
fn unfinished_source(present: &Registry, restoration: &Restoration) -> Option<u64> {
    let group = present.group_named(restoration.name())?;
    let source = match has_notes(present) {
        true => present.open_restore(group)?.0,
        false => present.restored_from(group).0,
    };
    (source > NO_SOURCE).then_some(source)
}

/// A caller who names only the folder `above` may mean to repeat an interrupted restore. If a backup was taken since, `chosen`
/// is that one, and a restore from it would delete the later writes to the groups that were filled.
async fn check_no_other_restore(
    present: &Registry,
    groups: &[SavedGroup],
    restorations: &[Restoration],
    above: &Path,
    chosen: &Path,
) -> Result<(), BackupError> {
    let open_source = |it: &Restoration| unfinished_source(present, it);
    let is_of_other = |it: &&Restoration| open_source(it).is_some_and(|open| open != it.source());
    let Some(title) = restorations.iter().find(is_of_other).map(Restoration::title) else {
        return Ok(());
    };
    let begun = groups.iter().zip(restorations);
    let sources =
        begun.filter_map(|(saved, it)| Some((saved.name.clone(), open_source(it)?))).collect();
    let dir = above.to_owned();
    let earlier = blocking(move || history::with_sources(&dir, &sources)).await?;
    let earlier = Vec::from_iter(earlier.iter().map(|it| it.display().to_string()));
    let earlier = if earlier.is_empty() { "another backup".into() } else { earlier.join(" or ") };
    let is = if has_notes(present) { "is" } else { "may be" };
    Err(BackupError::Unfit {
        dir: above.to_owned(),
        why: format!(
            "the restore of {title:?} from {earlier} {is} unfinished; nothing has changed. Name that backup to go on with it, \
             or {} to begin anew",
            chosen.display()
        ),
    })
}

/// Makes a group of `rows`, about `bytes` of them, as a restore would. `source` tells them from others. Returns whether it
/// was needed: an earlier run may have done it.
pub async fn import(
    cluster: &impl Cluster,
    (name, source, bytes): (String, u64, u64),
    rows: impl Iterator<Item = Result<(Bytes, Bytes), BackupError>> + Send + 'static,
    options: RestoreOptions,
) -> Result<bool, BackupError> {
    let mut rows = rows.fuse();
    let mut next_chunk = move || {
        let (mut chunk, mut bytes) = (Chunk::default(), 0);
        while bytes < CHUNK_BYTES
            && let Some((key, value)) = rows.next().transpose()?
        {
            bytes += key.len() + value.len();
            chunk.rows.push((key, Some(value)));
        }
        Ok((bytes > 0).then_some(chunk))
    };
    let chunks = std::iter::from_fn(move || next_chunk().transpose()).chain([Ok(first_entry())]);
    let restoration = Arc::new(Restoration::new(GroupId::new(0), name.clone(), source.max(1)));
    let job = Job { restoration, bytes, is_of_whole_topic: false, chunks: Box::new(chunks) };
    let filled = fill(cluster, vec![job], &options).await?;
    match filled.incomplete().is_empty() {
        true => Ok(!filled.restored.is_empty()),
        false => Err(Refused(format!(
            "{name:?} is imported, but may not have all replicas yet: see its status"
        ))
        .into()),
    }
}

/// See [`crate::Node::recreate_partitions`].
pub async fn recreate(
    cluster: &impl Cluster,
    asked: &[String],
    progress: ProgressHook,
) -> Result<Vec<String>, BackupError> {
    let registry = transfer::registry_of(&transfer::catalogue(cluster).await?.1)?;
    // An interrupted call leaves groups that are not filled.
    let begun = registry
        .groups()
        .keys()
        .filter(|it| matches!(registry.restored_from(**it), (NO_SOURCE, Some(_))));
    let lost = registry.lost_partitions().chain(begun.filter_map(|it| registry.partition_of(*it)));
    let mut lost =
        Vec::from_iter(lost.map(|(topic, at)| Restoration::of_partition(topic, at, NO_SOURCE)));
    let is_it = |asked: &String, it: &Restoration| is_named(asked, (0, it.name(), &it.title()));
    if let Some(other) = asked.iter().find(|asked| !lost.iter().any(|it| is_it(asked, it))) {
        return Err(BackupError::Options(format!(
            "{other:?} is no lost partition, and no topic that has one"
        )));
    }
    lost.retain(|it| asked.iter().any(|asked| is_it(asked, it)));
    let job = |restoration| Job {
        restoration: Arc::new(restoration),
        bytes: 0,
        is_of_whole_topic: false,
        chunks: Box::new([Ok(first_entry())].into_iter()),
    };
    let options = RestoreOptions { progress, ..RestoreOptions::default() };
    let filled = fill(cluster, Vec::from_iter(lost.into_iter().map(job)), &options).await?;
    match filled.incomplete().is_empty() {
        true => Ok([filled.restored, filled.skipped].concat()),
        false => Err(Refused(format!(
            "{} may not have all replicas yet: see their status",
            listed(&filled.incomplete())
        ))
        .into()),
    }
}

/// The last chunk of a state that no log has made. Only its entry counts, and the group's log begins far behind it.
fn first_entry() -> Chunk {
    let configuration =
        Configuration::initial(vec![Member { replica: ReplicaId::new(1), node: NodeId::new(1) }]);
    let cut = Cut { applied: LogIndex::new(1), term: Term::new(1), configuration };
    Chunk { cut: Some(cut), ..Chunk::default() }
}

fn select(
    backup: &Backup,
    left_out: &[String],
    cluster: &str,
    options: &RestoreOptions,
) -> Result<Vec<SavedGroup>, BackupError> {
    let Manifest { cluster: of, groups, missing, .. } = &backup.manifest;
    let unfit = |why: String| Err(BackupError::Unfit { dir: backup.dir.clone(), why });
    let expected = options.from_cluster.as_deref().unwrap_or(cluster);
    if of != expected {
        return unfit(format!("this backup is of cluster {of:?}, not {expected:?}"));
    }
    let is_asked = |group: (u64, &str, &str)| {
        options.groups.is_empty() || options.groups.iter().any(|asked| is_named(asked, group))
    };
    // Without names, the caller means what the backup was asked for.
    let left_out = left_out.iter().filter(|_| !options.groups.is_empty());
    let lacking = missing.iter().map(|it| &it.title).chain(left_out);
    let lacking = Vec::from_iter(lacking.filter(|title| is_asked((0, "", title))).cloned());
    if !lacking.is_empty() && !options.accept_missing {
        let notes = String::from_iter(backup.notes.iter().map(|note| format!("; {note}")));
        return unfit(format!("this backup is incomplete: it lacks {}{notes}", listed(&lacking)));
    }
    let is_unknown = |asked: &&String| !groups.iter().any(|it| it.is_named(asked));
    if let Some(unknown) = options.groups.iter().find(is_unknown) {
        return unfit(format!("this backup has no group or topic {unknown:?}"));
    }
    for asked in &options.groups {
        check_unambiguous(asked, groups.iter().map(SavedGroup::names))
            .map_err(BackupError::Options)?;
    }
    Ok(groups.iter().filter(|it| is_asked(it.names())).cloned().collect())
}

/// Whether a partition is asked for by the name of its topic.
fn is_topic_named(group: &SavedGroup, options: &RestoreOptions) -> bool {
    let topic = group.title.rsplit_once('/').filter(|_| group.title != group.name);
    topic
        .is_some_and(|(topic, _)| options.groups.iter().any(|it| it.trim_end_matches('/') == topic))
}

/// Each group as it is to come back.
fn described(
    groups: &[SavedGroup],
    (saved, present): (&Registry, &Registry),
    options: &RestoreOptions,
) -> Result<Vec<Restoration>, BackupError> {
    let is_same_cluster = present.is_same_cluster(saved);
    let all = groups.iter().map(|group| {
        let plain = Restoration::new(GroupId::new(group.group), group.name.clone(), group.source());
        plain.as_in(saved).in_same_cluster(is_same_cluster)
    });
    let Some(name) = &options.rename else { return Ok(all.collect()) };
    let may_be_keyspace =
        |group: &SavedGroup| match (PartitionName::parse(&group.name), &options.kinds_renamed) {
            (Some(it), Some(kinds)) => kinds.iter().any(|kind| kind == it.kind),
            _ => true,
        };
    let refuse = |why| Err(BackupError::Options(why));
    match (groups, &options.groups[..]) {
        ([one], _) if one.name == *name => Ok(all.collect()),
        ([one], asked) if may_be_keyspace(one) && !asked.iter().any(|it| it.ends_with('/')) => {
            Ok(all.map(|it| it.renamed(name.clone())).collect())
        }
        ([first, ..], [topic]) if is_topic_named(first, options) => {
            check_topic_names(topic, name)?;
            let is_same = topic.trim_end_matches('/') == name;
            Ok(all.map(|it| if is_same { it } else { it.in_topic(name) }).collect())
        }
        ([one], _) => refuse(format!(
            "{:?} is a partition that can be restored only under its own name, or with its whole topic",
            one.title
        )),
        _ => refuse(format!(
            "one group or one topic can get the name {name:?}, not {} groups: choose it",
            groups.len()
        )),
    }
}

fn check_topic_names(old: &str, new: &str) -> Result<(), BackupError> {
    if !is_plain_name(new, TOPIC_NAME_BYTES_MAX) {
        return Err(BackupError::Options(format!(
            "{new:?} is no name of a topic: that has 1 to {TOPIC_NAME_BYTES_MAX} ASCII letters, digits, `.`, `_` and `-`"
        )));
    }
    let internal = [old, new].into_iter().find(|name| name.starts_with("__"));
    internal.map_or(Ok(()), |name| {
        Err(BackupError::Options(format!(
            "{name:?} is the name of an internal topic, which is never changed"
        )))
    })
}
