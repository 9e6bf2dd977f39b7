//! `polyraft cluster`: the nodes of a running cluster, and the operator's decision where nodes cannot know.

mod check;
pub(super) mod groups;
pub(super) mod keyspace;
pub(super) mod status;
pub(super) mod tables;

use std::io::Write;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use clap::{Args, Subcommand};
use polyraft_service::cluster::cluster_report::{ClusterChange, ClusterRemoval};

use self::check::CheckArgs;
use super::backup::{self, compare, recover, restore};
use super::client::admin_args::{
    AdminArgs, NoCredentials, TOKEN_ARGUMENT, VIEW_PATH, admin_address, host_port, sentences,
};
use super::client::change_args::{ChangeArgs, ConfirmArgs, RiskArgs, is_terminal};
use super::error::CommandError;
use super::error::change::ChangeError;
use super::goals::{self, drain};
use crate::access_token::AccessToken;
use crate::admin_client::{self, Authorized};

/// Arguments of `polyraft cluster`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Show the cluster's nodes, which of them are up, and which groups lack replicas or a quorum.
    ///
    /// Works without a quorum, and then says how old the node's view is.
    Status(AdminArgs),
    /// Exit with 0 if every group has all of its replicas, or, with --without, if these nodes may be stopped or wiped
    /// now. Else exit with 1, and name the groups at risk.
    Check(CheckArgs),
    /// Let a node join, or change its address.
    ///
    /// Then start it, with a certificate of the cluster and a configuration that names members in `cluster.join`.
    /// Keyspaces that are meant for every node get a replica there. Before the first change of a cluster, every
    /// node of its configuration must answer.
    ///
    /// On a terminal it asks before it changes the address of a node that is connected.
    Add(AddArgs),
    /// Take a node out for good, and wait until its replicas are elsewhere.
    ///
    /// It is refused if it would cost a keyspace its data, its quorum or live replicas.
    ///
    /// Its id is not used again. Interrupting the command changes nothing: `polyraft cluster status` says how far
    /// it is. Afterwards the node may be stopped, and its data deleted.
    Remove(RemoveArgs),
    /// Transfer all leaderships away from a node before maintenance, and wait for that.
    ///
    /// It is refused if no other node can lead one of its keyspaces. If the wait fails, the node stays draining.
    Drain(DrainArgs),
    /// End an upgrade: raise the cluster version past `cluster.hold_version`. Needs the role destroy.
    ///
    /// AFTERWARDS NO NODE CAN RETURN TO A RELEASE THAT LACKS THE NEW VERSION. It is refused while a member is down or not
    /// upgraded. Repeating it changes nothing.
    RaiseVersion(RaiseVersionArgs),
    /// Bootstrap a new cluster's groups without nodes that are gone for good.
    ///
    /// A node without data creates its first groups only when every node of its configuration has answered:
    /// one that is silent may have the cluster's data. This is the way past a node whose data is lost, or that
    /// never existed. It is left out of these groups. DATA THAT ONLY THAT NODE HAS IS NO LONGER SERVED.
    ///
    /// Tell one of the nodes that wait (`polyraft status` says for whom); it tells the others. A node that
    /// answers cannot be left out.
    Found(FoundArgs),
    /// Skip a committed command that has faulted its group. ITS EFFECT IS LOST FOR GOOD.
    ///
    /// `polyraft status` shows the three numbers in the reason of the fault. Every replica rejects the command, and
    /// resumes. It is refused if no replica has stopped at the command, if one has applied it, or if one does not answer.
    Skip(SkipArgs),
    /// Save keyspaces and topics of the running cluster as plain files. Needs the role operate; with strict roles destroy, or the
    /// token for backups.
    ///
    /// All groups are saved as of one moment, which is printed; the command names any that has missed it. Groups that have not changed are
    /// linked from the backup before, and an interrupted backup is continued. Works without a quorum, and then says so.
    /// Exits with 1 if a group could not be saved; the others are.
    Backup(backup::TakeArgs),
    /// Bring keyspaces and topics back from a backup, into a new or a running cluster of any size. Needs the role destroy.
    ///
    /// Files and names are checked first. It fills only groups that are missing or empty, unless --replace is given.
    /// Revisions jump ahead, and all earlier ones count as compacted. Repeat the command if it is interrupted.
    Restore(restore::RestoreArgs),
    /// Make lost partitions anew, EMPTY. `polyraft cluster restore` brings them back from a backup instead.
    Recreate(restore::RecreateArgs),
    /// Make groups serve again that have lost their quorum for good. ACKNOWLEDGED WRITES MAY BE LOST.
    ///
    /// First plan it with --dead or --group, which changes no data. Then carry the plan out with --apply, and repeat that if
    /// it is interrupted. Each group goes on from the sound replica that has most.
    Recover(recover::RecoverArgs),
    /// Compare the data of each group's replicas now. Exits with 1 if some differ, or cannot be compared.
    ///
    /// A replica that differs from a majority of the voters is taken out of service, and keeps its data.
    Compare(compare::CompareArgs),
    /// DELETE one replica of a group, or all but one, and have new ones made on their nodes. Needs the role destroy.
    Replace(compare::ReplaceArgs),
}

#[derive(Debug, Args)]
struct RaiseVersionArgs {
    /// Skip the confirmation, which is asked for only on a terminal.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
struct SkipArgs {
    /// The group's id.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    group: u64,
    /// The index of the log entry.
    #[arg(long, value_name = "INDEX", value_parser = clap::value_parser!(u64).range(1..))]
    entry: u64,
    /// The command's position in the entry, from 0.
    #[arg(long, value_name = "POSITION")]
    command: u32,
    /// Skip the confirmation, which is asked for only on a terminal.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
struct AddArgs {
    /// The node's id.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// Where other nodes reach it.
    #[arg(value_name = "HOST:PORT", value_parser = NoCredentials(host_port))]
    address: String,
    /// Skip the confirmation, which is asked for only on a terminal.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
struct RemoveArgs {
    /// The node's id.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// It will never answer: what only it has is given up at once.
    #[arg(long, conflicts_with = "cancel")]
    dead: bool,
    #[command(flatten)]
    risk: RiskArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
struct DrainArgs {
    /// The node's id.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// End the drain: the node may lead again.
    #[arg(long)]
    end: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
struct FoundArgs {
    /// The ids of the nodes that are gone for good.
    #[arg(long, value_name = "NODES", required = true, value_delimiter = ',',
          value_parser = clap::value_parser!(u64).range(1..))]
    without: Vec<u64>,
    /// The admin address of one of the nodes that wait, or its URL.
    #[arg(long, value_name = "HOST:PORT", env = "POLYRAFT_ADMIN", hide_env_values = true, default_value = "127.0.0.1:2381", value_parser = NoCredentials(admin_address))]
    admin: String,
    /// The file with a token of the destroy role.
    #[arg(long, value_name = "FILE", env = "POLYRAFT_ADMIN_TOKEN_FILE", hide_env_values = true)]
    token_file: PathBuf,
}

pub(super) async fn run(args: ClusterArgs) -> Result<(), CommandError> {
    match args.command {
        ClusterCommand::Status(admin) => admin.show(VIEW_PATH, tables::nodes).await,
        ClusterCommand::Check(check) => check::run(check).await,
        ClusterCommand::Add(args) => add(args).await,
        ClusterCommand::Remove(args) => remove(args).await,
        ClusterCommand::Drain(args) => drain(args).await,
        ClusterCommand::RaiseVersion(args) => raise_version(args).await,
        ClusterCommand::Found(found) => found_without(found).await,
        ClusterCommand::Skip(args) => skip(args).await,
        ClusterCommand::Backup(args) => backup::take(args).await,
        ClusterCommand::Restore(args) => restore::restore(args).await,
        ClusterCommand::Recreate(args) => restore::recreate(args).await,
        ClusterCommand::Recover(args) => recover::run(args).await,
        ClusterCommand::Compare(args) => compare::compare(args).await,
        ClusterCommand::Replace(args) => compare::replace(args).await,
    }
}

async fn add(AddArgs { node, address, yes, mut change }: AddArgs) -> Result<(), CommandError> {
    if is_terminal() && !yes {
        let view = change.view().await?;
        let is_up = view.health.as_ref().is_some_and(|health| health.is_up(node));
        if let Some(member) = view.member(node).filter(|known| is_up && known.address != address) {
            let before = &member.address;
            let effect = format!(
                "node {node} exists and is connected: its address would change from {before} to {address}\n"
            );
            change.confirm(&effect).await?;
        }
    }
    change.send("/cluster/changes", &ClusterChange::AddNode { node, address }).await
}

async fn drain(DrainArgs { node, end, change }: DrainArgs) -> Result<(), CommandError> {
    let request = ClusterChange::DrainNode { node, is_draining: !end };
    if end {
        return change.send("/cluster/changes", &request).await;
    }
    let stays =
        format!("node {node} stays draining: end that with `polyraft cluster drain {node} --end`");
    let before = change.view().await?;
    if let Some(why) = drain::obstacle(&before, node) {
        let state = if before.is_draining(node) { &stays } else { "nothing has changed" };
        return Err(ChangeError::Failed { why: format!("{why}\n{state}") }.into());
    }
    change.send("/cluster/changes", &request).await?;
    let has_ended = AtomicBool::new(false);
    let goal = |view: &_| {
        has_ended.store(drain::has_ended(view, node), Relaxed);
        drain::progress(view, node)
    };
    change.until(goal).await.map_err(|error| match error {
        CommandError::Output(_) => error,
        _ if has_ended.load(Relaxed) => error,
        _ => {
            let why = format!("{}\n{stays}", error.told().trim_start_matches("polyraft: "));
            ChangeError::Failed { why }.into()
        }
    })
}

async fn remove(args: RemoveArgs) -> Result<(), CommandError> {
    let RemoveArgs { node, dead, risk, confirm, mut change } = args;
    let removal = ClusterRemoval::Node { node, is_dead: dead };
    match change.send_confirmed("/cluster/removals", &removal, risk.options(), &confirm).await? {
        Some(before) if before.member(node).is_some_and(|it| it.state == "removed") => Ok(()),
        Some(_) => change.until(|view| goals::node_removed(view, node, dead)).await,
        None => Ok(()),
    }
}

async fn raise_version(args: RaiseVersionArgs) -> Result<(), CommandError> {
    let RaiseVersionArgs { yes, mut change } = args;
    if is_terminal() && !yes {
        change
            .confirm(
                "once the cluster version has risen, no node can return to its previous release\n",
            )
            .await?;
    }
    change.send("/cluster/raise-version", &serde_json::Map::new()).await
}

async fn skip(args: SkipArgs) -> Result<(), CommandError> {
    let SkipArgs { group, entry, command, yes, mut change } = args;
    if is_terminal() && !yes {
        let effect =
            format!("group {group}, entry {entry}, command {command} would be skipped for good\n");
        change.confirm(&effect).await?;
    }
    change.send(&format!("/cluster/skips/{group}/{entry}/{command}"), &serde_json::Map::new()).await
}

async fn found_without(args: FoundArgs) -> Result<(), CommandError> {
    let FoundArgs { without, admin, token_file } = args;
    let token = AccessToken::from_file(TOKEN_ARGUMENT, &token_file)?;
    let without: Vec<_> = without.iter().map(u64::to_string).collect();
    let path = format!("/cluster/found?without={}", without.join(","));
    let request = Authorized { method: "POST", path: &path, token: token.as_str(), body: "" };
    let answer = admin_client::send(&admin, request).await?;
    std::io::stdout()
        .write_all(sentences(&admin, &answer, "")?.as_bytes())
        .map_err(CommandError::Output)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::commands::Cli;

    #[test]
    fn nodes_are_named_by_their_ids() {
        let parses = |args: &[&str]| {
            let all = [&["polyraft", "cluster", "found", "--token-file", "t"], args].concat();
            Cli::try_parse_from(all).is_ok()
        };
        assert!(parses(&["--without", "3"]) && parses(&["--without", "3,4"]));
        for bad in [&[][..], &["--without"], &["--without", "0"], &["--without", "x"]] {
            assert!(!parses(bad), "{bad:?}");
        }
    }
}
