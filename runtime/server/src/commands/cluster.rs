//! `polyraft cluster`: the nodes of a running cluster, and a person's word where nodes cannot know.

use std::io::Write;
use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::admin_args::{AdminArgs, TOKEN_ARGUMENT, VIEW_PATH, host_port};
use super::change_args::{ChangeArgs, ConfirmArgs, RiskArgs};
use super::cluster_check::{self, CheckArgs};
use super::wait::WaitArgs;
use super::{CommandError, cluster_tables, goals};
use crate::access_token::AccessToken;
use crate::admin_client::{self, Authorized};
use crate::cluster_report::{ClusterChange, ClusterRemoval};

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
    /// Let a node join, or tell where it lives now.
    ///
    /// Then start it, with a certificate of the cluster and a configuration that lists itself and any one member.
    /// Keyspaces that are meant for every node get a replica there. Before the first change of a cluster, every
    /// node of its configuration must answer.
    Add(AddArgs),
    /// Take a node out for good, and wait until its replicas are elsewhere.
    ///
    /// It is refused if it would cost a keyspace its data, its quorum or live replicas.
    ///
    /// Its id is not used again. Interrupting the command changes nothing: `polyraft cluster status` says how far
    /// it is. Afterwards the node may be stopped, and its data deleted.
    Remove(RemoveArgs),
    /// Have a node lead nothing: before maintenance. Waits until it is so.
    ///
    /// Fails if the node has the only replica of a keyspace; it stays drained all the same.
    Drain(DrainArgs),
    /// Found a new cluster's groups without nodes that are gone for good.
    ///
    /// A node without data creates its first groups only when every node of its configuration has answered:
    /// one that is silent may have the cluster's data. This is the way past a node whose data is lost, or that
    /// never existed. It is left out of these groups. WHAT ONLY THAT NODE HAS IS LOST FROM VIEW.
    ///
    /// Tell one of the nodes that wait (`polyraft status` says for whom); it tells the others. A node that
    /// answers cannot be left out.
    Found(FoundArgs),
}

#[derive(Debug, Args)]
struct AddArgs {
    /// The node's id.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// Where other nodes reach it.
    #[arg(value_name = "HOST:PORT", value_parser = host_port)]
    address: String,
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
    wait: WaitArgs,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
struct DrainArgs {
    /// The node's id.
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// It may lead again.
    #[arg(long)]
    end: bool,
    #[command(flatten)]
    wait: WaitArgs,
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
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:2381", value_parser = host_port)]
    admin: String,
    /// The file with a token of the destroy role.
    #[arg(long, value_name = "FILE")]
    token_file: PathBuf,
}

pub(super) async fn run(args: ClusterArgs) -> Result<(), CommandError> {
    match args.command {
        ClusterCommand::Status(admin) => admin.show(VIEW_PATH, cluster_tables::nodes).await,
        ClusterCommand::Check(check) => cluster_check::run(check).await,
        ClusterCommand::Add(AddArgs { node, address, change }) => {
            change.send("/cluster/changes", &ClusterChange::AddNode { node, address }).await
        }
        ClusterCommand::Remove(args) => remove(args).await,
        ClusterCommand::Drain(DrainArgs { node, end, wait, change }) => {
            let drain = ClusterChange::DrainNode { node, is_draining: !end };
            change.send("/cluster/changes", &drain).await?;
            if end {
                return Ok(());
            }
            wait.until(&change, |view| goals::node_drained(view, node)).await
        }
        ClusterCommand::Found(found) => found_without(found).await,
    }
}

async fn remove(args: RemoveArgs) -> Result<(), CommandError> {
    let RemoveArgs { node, dead, risk, confirm, wait, change } = args;
    let removal = ClusterRemoval::Node { node, is_dead: dead };
    match change.send_confirmed("/cluster/removals", &removal, risk.options(), &confirm).await? {
        Some(_) => wait.until(&change, |view| goals::node_removed(view, node, dead)).await,
        None => Ok(()),
    }
}

async fn found_without(args: FoundArgs) -> Result<(), CommandError> {
    let FoundArgs { without, admin, token_file } = args;
    let token = AccessToken::from_file(TOKEN_ARGUMENT, &token_file)?;
    let without: Vec<_> = without.iter().map(u64::to_string).collect();
    let path = format!("/cluster/found?without={}", without.join(","));
    let request = Authorized { method: "POST", path: &path, token: token.as_str(), body: "" };
    let answer = admin_client::send(&admin, request).await?;
    std::io::stdout().write_all(&answer).map_err(CommandError::Output)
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
