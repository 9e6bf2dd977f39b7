//! `polyraft cluster restore`, `polyraft cluster recreate` and `polyraft keyspace import`.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Args;
use polyraft::backup::{self, BackupError, RestoreOptions, Restored, SavedGroup};
use polyraft::{MaintenanceError, PartitionName};
use polyraft_etcd::mvcc::import::Snapshot;
use polyraft_kafka::{
    CLUSTER_KIND, GROUPS_KIND, PARTITION_KIND, RETENTION_HOLD_SETTING, TRANSACTIONS_KIND,
    WITH_COMPACTION, WITH_TRANSACTIONS, restored_settings,
};
use polyraft_service::cluster::keyspace_name;
use polyraft_service::kinds::KEYSPACE;

use super::transactions::MAY_BE_TORN;
use super::{lines, summary, time, unconfirmed};
use crate::commands::client::admin_args::{duration, print, tell};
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
    /// Restore the one keyspace or topic under this name.
    #[arg(long = "as", value_name = "NAME")]
    rename: Option<String>,
    /// The name of the backup's cluster, if this one has another.
    #[arg(long, value_name = "NAME")]
    from_cluster: Option<String>,
    /// Restore a backup that lacks groups.
    #[arg(long)]
    accept_missing: bool,
    /// Make every check, and say what would be restored and deleted. Change nothing.
    #[arg(long)]
    dry_run: bool,
    /// For this long, retention deletes no record of the restored topics.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration)]
    hold_retention: Duration,
    /// The file with the private key of an encrypted backup, as `age-keygen` writes it.
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
}

/// Arguments of `polyraft cluster recreate`.
#[derive(Debug, Args)]
pub(crate) struct RecreateArgs {
    /// TOPIC/INDEX, or a topic for all of its lost partitions.
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// Go on without the data that they had.
    #[arg(long, required = true)]
    accept_data_loss: bool,
    #[command(flatten)]
    remote: RemoteArgs,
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
    /// Also DELETE the writes to groups that were restored from the same backup by a run that may have been interrupted.
    #[arg(long, requires = "replace")]
    anew: bool,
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
        (options.replace, options.anew) = (self.replace, self.anew);
        options.progress = shown_progress();
        Ok(options)
    }
}

/// The error with the flag that leads past it.
fn explained(error: BackupError) -> CommandError {
    let advice = match &error {
        BackupError::Occupied(_) => "nothing has changed; --replace deletes that data",
        BackupError::RestoredBefore(_) => {
            "nothing has changed. To keep their later writes, leave out --replace, or name only other groups; --anew deletes those writes"
        }
        BackupError::Unfit { why, .. } if why.contains("is of cluster") => {
            "if that is meant, name the backup's cluster with --from-cluster"
        }
        BackupError::Unfit { why, .. } if why.contains("it lacks") => {
            "--accept-missing restores the others"
        }
        BackupError::Unfit { why, .. } if why.contains("it is encrypted, and") => {
            "--identity names its file"
        }
        BackupError::Cluster(MaintenanceError::Unavailable(_)) => {
            "the same command goes on with what is left; groups that were begun serve nothing until then"
        }
        _ => return error.into(),
    };
    CommandError::failed(format!("{error}\n  {advice}"))
}

pub(crate) async fn restore(args: RestoreArgs) -> Result<(), CommandError> {
    let RestoreArgs {
        dir,
        groups,
        rename,
        from_cluster,
        accept_missing,
        dry_run,
        hold_retention,
        identity,
        mut target,
    } = args;
    target.yes |= dry_run;
    rename.iter().try_for_each(|name| keyspace_name::check(name)).map_err(ChangeError::Name)?;
    let named =
        Some(rename.clone().map_or(groups.clone(), |name| vec![name])).filter(|it| !it.is_empty());
    let decryption = identity.as_deref().map(super::keys::decryption).transpose()?;
    let remote = target.remote.open()?;
    let mut options = target
        .options(&named.map_or("every group of the backup".into(), |it| format!("{it:?}")))
        .await?;
    let (is_renamed, asked) = (rename.is_some(), groups.clone());
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let held_until_ms = now.saturating_add(hold_retention).as_millis().min(i64::MAX as u128) as u64;
    add_kafkas_options(&mut options, held_until_ms);
    (options.dry_run, options.decryption) = (dry_run, decryption);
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
    let is_asked = |it: &SavedGroup| asked.is_empty() || asked.iter().any(|name| it.is_named(name));
    let is_meant =
        |it: &SavedGroup| if is_renamed { is_asked(it) } else { done.restored.contains(&it.title) };
    print(&format!("{}\n{}", summary(&done.backup), unconfirmed(&done.backup.manifest, is_meant)))?;
    done.warnings.iter().try_for_each(|warning| print(&format!("warning: {warning}\n")))?;
    let is_of_kafka =
        |name: &str| PartitionName::parse(name).is_some_and(|it| it.kind == PARTITION_KIND);
    if done.has_settings
        && done.backup.manifest.groups.iter().any(|it| is_of_kafka(&it.name) && is_meant(it))
    {
        print(&format!(
            "retention waits at least until {}; to end that earlier: polyraft topic alter TOPIC --unset {RETENTION_HOLD_SETTING}\n",
            time(held_until_ms)
        ))?;
    }
    super::transactions::warn_after(&remote, &done).await?;
    if dry_run {
        return print(&plan(&done));
    }
    if !done.replaced.is_empty() {
        let titles = lines(done.replaced.iter().map(|title| format!("{title:?}")));
        print(&format!("the earlier data of these is deleted:{titles}\n"))?;
    }
    print(
        "any restored users have the backup's passwords; see `polyraft keyspace reset-root` and `polyraft kafka user set`\n",
    )?;
    print(&format!("groups restored: {restored}{skipped}; {took:.1} s\n"))?;
    check_replicas(&done)
}

fn add_kafkas_options(options: &mut RestoreOptions, held_until_ms: u64) {
    let hold = [(RETENTION_HOLD_SETTING.to_owned(), held_until_ms.to_string())];
    options.settings.insert(PARTITION_KIND.to_owned(), hold.into());
    let versions = [
        (PARTITION_KIND, vec![WITH_COMPACTION, WITH_TRANSACTIONS]),
        (CLUSTER_KIND, vec![WITH_COMPACTION]),
        (GROUPS_KIND, vec![WITH_TRANSACTIONS]),
        (TRANSACTIONS_KIND, vec![WITH_TRANSACTIONS]),
    ];
    options.state_versions.extend(versions.map(|(kind, versions)| (kind.to_owned(), versions)));
    options.topic_settings = Some(restored_settings);
}

fn check_replicas(done: &Restored) -> Result<(), CommandError> {
    let troubles = [
        ("may not have all replicas yet", &done.copying),
        (
            "have faulted replicas: mend those and repeat this, or delete their new writes by --replace --anew --group",
            &done.faulted,
        ),
    ];
    let told = troubles.iter().filter(|(_, titles)| !titles.is_empty()).map(|(what, titles)| {
        let titles = lines(titles.iter().map(|title| format!("{title:?}")));
        format!("these {what}; see `polyraft cluster status`:{titles}")
    });
    match Vec::from_iter(told).join("\n") {
        told if told.is_empty() => Ok(()),
        told => Err(CommandError::failed(told)),
    }
}

/// The report of a dry run.
fn plan(found: &Restored) -> String {
    let parts = [
        ("would be restored", &found.restored),
        ("would have their present data DELETED", &found.replaced),
        ("were restored before, and would be left as they are", &found.skipped),
    ];
    let parts = parts.into_iter().filter(|(_, titles)| !titles.is_empty()).map(|(what, titles)| {
        format!("these {what}:{}\n", lines(titles.iter().map(|title| format!("{title:?}"))))
    });
    parts.collect::<String>() + "nothing has changed\n"
}

pub(crate) async fn recreate(args: RecreateArgs) -> Result<(), CommandError> {
    let made = backup::recreate(&args.remote.open()?, &args.names, shown_progress()).await;
    end_progress();
    let titles = made.map_err(explained)?;
    print(&format!(
        "these serve again, empty:{}\n{MAY_BE_TORN}",
        lines(titles.iter().map(|title| format!("{title:?}")))
    ))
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
