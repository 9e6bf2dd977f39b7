//! `polyraft cluster backup`, `polyraft backup verify` and `polyraft backup list`.

pub(super) mod compare;
pub(super) mod inspect;
mod keys;
pub(super) mod recover;
pub(super) mod restore;
mod transactions;

use std::fmt::Write;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::{Duration, Instant, UNIX_EPOCH};

use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use polyraft::backup::{self, Backup, BackupOptions, Manifest, SavedGroup};

use super::client::admin_args::{Table, print};
use super::client::remote::{RemoteArgs, shown_progress};
use super::client::wait::end_progress;
use super::error::CommandError;

/// Groups that a warning names.
const NAMED_MAX: usize = 20;

/// Arguments of `polyraft cluster backup`.
#[derive(Debug, Args)]
pub(super) struct TakeArgs {
    /// The folder for backups, on this machine. Each one becomes a subfolder that is named by its time.
    dir: PathBuf,
    /// Only this keyspace, topic or TOPIC/INDEX. May be given several times.
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// Bytes per second, at least 1MiB.
    #[arg(long, value_name = "SIZE", default_value = "32MiB", value_parser = size)]
    rate: u64,
    /// Once this backup is complete, keep this many complete ones, and DELETE older ones. The last one before a recovery stays.
    #[arg(long, value_name = "COUNT", conflicts_with = "groups")]
    keep: Option<NonZeroUsize>,
    /// Encrypt the data to this public key of age, or to those in this file. May be given several times.
    #[arg(long, value_name = "KEY|FILE", env = "POLYRAFT_ENCRYPT_TO", hide_env_values = true)]
    encrypt_to: Vec<String>,
    #[command(flatten)]
    remote: RemoteArgs,
}

/// Arguments of `polyraft backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Read all of a backup, check every checksum, and list its groups. Needs no cluster.
    Verify {
        /// The backup's folder, or the one above it, whose newest backup is taken.
        dir: PathBuf,
        /// Print its manifest as JSON.
        #[arg(long)]
        json: bool,
        /// Also decrypt an encrypted backup, with the private key in this file.
        #[arg(long, value_name = "FILE")]
        identity: Option<PathBuf>,
    },
    /// List the backups of a folder, the newest first. Reads only their manifests, and needs no cluster.
    List {
        /// The folder.
        dir: PathBuf,
    },
}

fn size(text: &str) -> Result<u64, String> {
    polyraft::config_text::parse_bytes(text).ok_or_else(|| "is a size such as 32MiB".to_owned())
}

pub(super) fn time(ms: u64) -> impl std::fmt::Display {
    // The format ends with the year 9999.
    humantime::format_rfc3339_seconds(
        UNIX_EPOCH + Duration::from_millis(ms.min(253_402_300_799_000)),
    )
}

pub(super) async fn take(args: TakeArgs) -> Result<(), CommandError> {
    let (mut options, began) = (BackupOptions::default(), Instant::now());
    (options.groups, options.bytes_per_second, options.keep) = (args.groups, args.rate, args.keep);
    options.encryption = keys::encryption(&args.encrypt_to)?;
    options.progress = shown_progress();
    let taken = backup::take(&args.remote.open()?, &args.dir, options).await;
    end_progress();
    let taken = taken?;
    let unchanged = taken.manifest.groups.iter().filter(|it| it.is_unchanged).count();
    print(&format!(
        "{}; {unchanged} unchanged; {} copied; writes held for {} ms; {:.1} s\n",
        summary(&taken),
        HumanBytes(taken.copied_bytes),
        taken.longest_hold.as_millis(),
        began.elapsed().as_secs_f64()
    ))?;
    conclude(&taken)
}

pub(super) fn run(BackupArgs { command }: BackupArgs) -> Result<(), CommandError> {
    match command {
        BackupCommand::Verify { dir, json, identity } => verify(dir, json, identity),
        BackupCommand::List { dir } => list(dir),
    }
}

fn list(dir: PathBuf) -> Result<(), CommandError> {
    let mut table = Table::new(["backup", "as of", ">groups", ">size", "state"]);
    let (mut notes, mut errors) = (String::new(), Vec::new());
    for backup in backup::list(&dir)? {
        let Ok(Backup { dir, manifest, notes: own, .. }) = backup.map_err(|it| errors.push(it))
        else {
            continue;
        };
        notes.extend(own.into_iter().map(|note| note + "\n"));
        table.push([
            dir.file_name().unwrap_or_default().to_string_lossy().escape_debug().to_string(),
            time(as_of_ms(&manifest)).to_string(),
            manifest.groups.len().to_string(),
            HumanBytes(manifest.groups.iter().map(SavedGroup::total_bytes).sum()).to_string(),
            state_of(&manifest),
        ]);
    }
    if dir.join("unfinished").exists() {
        notes += "one more backup is being taken, or was interrupted\n";
    }
    print(&format!("{}{notes}", table.text()))?;
    match lines(errors.iter().map(ToString::to_string)) {
        errors if errors.is_empty() => Ok(()),
        errors => Err(CommandError::failed(format!("some backups cannot be read:{errors}"))),
    }
}

fn state_of(manifest: &Manifest) -> String {
    let states = [
        (manifest.is_complete(), "complete"),
        (!manifest.is_of_all_groups, "only named groups"),
        (!manifest.missing.is_empty(), "lacks groups"),
        (manifest.groups.iter().any(|it| !it.is_confirmed), "without a quorum"),
        (!manifest.is_of_one_moment(), "not of one moment"),
        (!manifest.recipients.is_empty(), "encrypted"),
    ];
    Vec::from_iter(states.into_iter().filter_map(|(is_so, state)| is_so.then_some(state)))
        .join(", ")
}

/// Its confirmed groups have every write that was acknowledged before this time.
fn as_of_ms(manifest: &Manifest) -> u64 {
    manifest.moment_ms.unwrap_or(manifest.began_ms)
}

fn verify(dir: PathBuf, json: bool, identity: Option<PathBuf>) -> Result<(), CommandError> {
    let verified = match &identity {
        Some(file) => backup::verify_with(dir, keys::decryption(file)?)?,
        None => backup::verify(dir)?,
    };
    if json {
        print(&format!("{:#}\n", serde_json::json!(verified.manifest)))?;
        return missing(&verified);
    }
    let mut table = Table::new([">group", "name", ">entry", ">bytes", "last written"]);
    for it in &verified.manifest.groups {
        let written =
            if it.written_ms == 0 { "never".to_owned() } else { time(it.written_ms).to_string() };
        table.push([
            it.group.to_string(),
            it.title.escape_debug().to_string(),
            it.index.to_string(),
            it.total_bytes().to_string(),
            written,
        ]);
    }
    print(&format!("{}\n{}; every checksum matches\n", table.text(), summary(&verified)))?;
    let recipients =
        lines(verified.manifest.recipients.iter().map(|it| it.escape_debug().to_string()));
    match identity {
        Some(_) if recipients.is_empty() => print("it is NOT encrypted: anybody can read it\n")?,
        None if recipients.is_empty() => {}
        Some(_) => print("the key decrypts all of it\n")?,
        None => print(&format!(
            "it was not decrypted: --identity does that, with the private key of one of these:{recipients}\n"
        ))?,
    }
    conclude(&verified)
}

pub(super) fn summary(Backup { dir, manifest, .. }: &Backup) -> String {
    let Manifest { cluster, groups, is_of_all_groups, .. } = manifest;
    let (bytes, some) = (
        groups.iter().map(SavedGroup::total_bytes).sum(),
        if *is_of_all_groups { "" } else { " (only those named)" },
    );
    format!(
        "{}: cluster {cluster:?} as of {}, groups: {}{some}, {}{}",
        dir.display(),
        time(as_of_ms(manifest)),
        groups.len(),
        HumanBytes(bytes),
        if manifest.recipients.is_empty() { "" } else { ", encrypted" }
    )
}

/// One line for each of the first few.
pub(super) fn lines(all: impl Iterator<Item = String>) -> String {
    let all = Vec::from_iter(all);
    let mut text: String = all.iter().take(NAMED_MAX).map(|line| format!("\n  {line}")).collect();
    if all.len() > NAMED_MAX {
        let _ = write!(text, "\n  and {} more", all.len() - NAMED_MAX);
    }
    text
}

/// Empty if every group had a quorum.
pub(super) fn unconfirmed(manifest: &Manifest, is_meant: impl Fn(&SavedGroup) -> bool) -> String {
    match lines(
        manifest
            .groups
            .iter()
            .filter(|it| !it.is_confirmed && is_meant(it))
            .map(|it| format!("{:?}", it.title)),
    ) {
        names if names.is_empty() => names,
        names => format!(
            "warning: these were saved without a quorum, and may lack acknowledged writes:{names}\n"
        ),
    }
}

fn conclude(backup: &Backup) -> Result<(), CommandError> {
    print(&unconfirmed(&backup.manifest, |_| true))?;
    let manifest = &backup.manifest;
    if !manifest.is_of_one_moment() {
        let apart = manifest.groups.iter().filter(|it| !it.is_at_moment);
        let names = lines(apart.map(|it| format!("{:?}", it.title)));
        print(&format!(
            "warning: this backup is not of one moment; the nodes' logs may say why. These are each saved at another time:{names}\n"
        ))?;
    }
    backup.notes.iter().try_for_each(|note| print(&format!("{note}\n")))?;
    missing(backup)
}

fn missing(backup: &Backup) -> Result<(), CommandError> {
    match lines(backup.manifest.missing.iter().map(|it| format!("{:?}: {}", it.title, it.why))) {
        names if names.is_empty() => Ok(()),
        names => Err(CommandError::failed(format!(
            "{} is incomplete: it lacks these groups:{names}",
            backup.dir.display()
        ))),
    }
}
