//! `polyraft cluster restore` and `polyraft keyspace import`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Instant;

use clap::Args;
use polyraft::backup::{self, BackupError, RestoreOptions, Restored};
use polyraft::{MaintenanceError, PartitionName};
use polyraft_etcd::mvcc::import::Snapshot;
use polyraft_kafka::{GROUPS_KIND, PARTITION_KIND};
use polyraft_service::cluster::keyspace_name;
use polyraft_service::kinds::KEYSPACE;

use super::{lines, summary, unconfirmed};
use crate::commands::client::admin_args::{print, tell};
use crate::commands::client::change_args::{agree, is_terminal};
use crate::commands::client::remote::{RemoteArgs, shown_progress};
use crate::commands::client::wait::end_progress;
use crate::commands::error::CommandError;
use crate::commands::error::change::ChangeError;

/// Arguments of `polyraft cluster restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The backup's folder, or the one above it, whose newest backup is taken.
    dir: PathBuf,
    /// Only this keyspace, topic or TOPIC/INDEX. May be given several times.
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// Restore the one group as a keyspace of this name.
    #[arg(long = "as", value_name = "NAME")]
    rename: Option<String>,
    /// The name of the backup's cluster, if this one has another.
    #[arg(long, value_name = "NAME")]
    from_cluster: Option<String>,
    /// Restore a backup that lacks groups.
    #[arg(long)]
    accept_missing: bool,
    #[command(flatten)]
    target: TargetArgs,
}

/// Arguments of `polyraft keyspace import`.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The keyspace. It is created, or must be empty.
    name: String,
    /// What `etcdctl snapshot save` has written, of etcd 3.4 or later or of polyraft.
    snapshot: PathBuf,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
struct TargetArgs {
    /// DELETE what groups of the same names hold now.
    #[arg(long)]
    replace: bool,
    /// Skip the confirmation of --replace, which is asked for only on a terminal.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    remote: RemoteArgs,
}

impl TargetArgs {
    /// Once a person at a terminal has agreed that `what` is replaced.
    async fn options(&self, what: &str) -> Result<RestoreOptions, CommandError> {
        if self.replace && is_terminal() && !self.yes {
            tell(&format!("the present data of {what} would be deleted for good\n"));
            agree().await?;
        }
        let mut options = RestoreOptions::default();
        (options.replace, options.progress) = (self.replace, shown_progress());
        Ok(options)
    }
}

/// The error with the flag that leads past it.
fn explained(error: BackupError) -> CommandError {
    let advice = match &error {
        BackupError::Occupied(_) => "nothing has changed; --replace deletes that data",
        BackupError::Unfit { why, .. } if why.contains("is of cluster") => {
            "if that is meant, name the backup's cluster with --from-cluster"
        }
        BackupError::Unfit { why, .. } if why.contains("it lacks") => {
            "--accept-missing restores the others"
        }
        BackupError::Cluster(MaintenanceError::Unavailable(_)) => {
            "the same command goes on with what is left; groups that were begun serve nothing until then"
        }
        _ => return error.into(),
    };
    CommandError::failed(format!("{error}\n  {advice}"))
}

pub(crate) async fn restore(args: RestoreArgs) -> Result<(), CommandError> {
    let RestoreArgs { dir, groups, rename, from_cluster, accept_missing, target } = args;
    rename.iter().try_for_each(|name| keyspace_name::check(name)).map_err(ChangeError::Name)?;
    let named =
        Some(rename.clone().map_or(groups.clone(), |name| vec![name])).filter(|it| !it.is_empty());
    let remote = target.remote.open()?;
    let mut options = target
        .options(&named.map_or("every group of the backup".into(), |it| format!("{it:?}")))
        .await?;
    let is_renamed = rename.is_some();
    (options.groups, options.rename) = (groups, rename);
    options.kinds_renamed = Some(vec![KEYSPACE.to_owned()]);
    (options.from_cluster, options.accept_missing) = (from_cluster, accept_missing);
    let (began, done) = (Instant::now(), backup::restore(&remote, &dir, options).await);
    end_progress();
    let done = done.map_err(explained)?;
    let (restored, skipped, took) =
        (done.restored.len(), done.skipped.len(), began.elapsed().as_secs_f64());
    let skipped = if skipped > 0 {
        format!(", restored before and left as they are: {skipped}")
    } else {
        String::new()
    };
    let is_meant = |title: &String| is_renamed || done.restored.contains(title);
    print(&format!("{}\n{}", summary(&done.backup), unconfirmed(&done.backup.manifest, is_meant)))?;
    done.warnings.iter().try_for_each(|warning| print(&format!("warning: {warning}\n")))?;
    if !is_renamed && leaves_out_offsets(&done) {
        print(
            "warning: Kafka's consumer groups keep their offsets, and skip new records below them; reset these offsets\n",
        )?;
    }
    print(&format!("groups restored: {restored}{skipped}; {took:.1} s\n"))?;
    match lines(done.copying.iter().map(|title| format!("{title:?}"))) {
        names if names.is_empty() => Ok(()),
        names => Err(CommandError::failed(format!(
            "these may not have all replicas yet; see `polyraft cluster status`:{names}"
        ))),
    }
}

/// Whether partitions of Kafka's clients were restored without the consumer groups.
fn leaves_out_offsets(done: &Restored) -> bool {
    let titles: BTreeSet<_> = done.restored.iter().chain(&done.skipped).collect();
    let groups = done.backup.manifest.groups.iter().filter(|it| titles.contains(&it.title));
    let kinds: BTreeSet<_> =
        groups.filter_map(|it| Some(PartitionName::parse(&it.name)?.kind)).collect();
    kinds.contains(PARTITION_KIND)
        && !kinds.contains(GROUPS_KIND)
        && titles.len() < done.backup.manifest.groups.len()
}

pub(crate) async fn import(
    ImportArgs { name, snapshot: path, target }: ImportArgs,
) -> Result<(), CommandError> {
    keyspace_name::check(&name).map_err(ChangeError::Name)?;
    let remote = target.remote.open()?;
    let opened = Snapshot::open(&path);
    let snapshot =
        opened.map_err(|error| CommandError::failed(format!("{}: {error}", path.display())))?;
    let Snapshot {
        revision,
        counts: [keys, leases, users, roles],
        has_auth,
        fingerprint,
        bytes,
        ..
    } = snapshot;
    if !snapshot.has_hash {
        tell(&format!(
            "warning: {} has no hash at its end, so damage in its values goes unnoticed\n",
            path.display()
        ));
    }
    let options = target.options(&format!("keyspace {name:?}")).await?;
    let changed = move |error: polyraft_etcd::mvcc::import::ImportError| BackupError::Damaged {
        path: path.clone(),
        what: error.to_string(),
    };
    let rows = snapshot.rows().map(move |row| row.map_err(&changed));
    let imported = backup::import(&remote, (name.clone(), fingerprint, bytes), rows, options).await;
    end_progress();
    let auth = if has_auth { "on" } else { "off" };
    print(&match imported.map_err(explained)? {
        true => format!(
            "keyspace {name:?} is imported as of revision {revision}: keys: {keys}, leases: {leases}, users: {users}, roles: {roles}, authentication {auth}\n"
        ),
        false => format!(
            "keyspace {name:?} was imported from this snapshot before, and is left as it is\n"
        ),
    })
}
