//! `polyraft keyspace`: the keyspaces of a running cluster.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use polyraft_service::cluster::balance_view::BalanceView;
use polyraft_service::cluster::change_request::ChangeOptions;
use polyraft_service::cluster::cluster_report::{ClusterChange, ClusterRemoval};
use polyraft_service::cluster::topic_request::{KeyspaceSpread, SpreadChange};
use polyraft_service::cluster::{keyspace_name, wording};

use super::tables;
use crate::commands::backup::restore;
use crate::commands::client::admin_args::{AdminArgs, VIEW_PATH, percent_encoded, print, tell};
use crate::commands::client::change_args::{ChangeArgs, ConfirmArgs, RiskArgs};
use crate::commands::client::placed_names::PlacedNames;
use crate::commands::client::spread_args::{SPREAD_FLAGS, SpreadArgs, flags};
use crate::commands::client::wait::{end_progress, progress};
use crate::commands::error::CommandError;
use crate::commands::error::change::ChangeError;
use crate::commands::goals::{self, placement};

/// Keyspaces of one request, which is answered within seconds.
const CREATED_AT_ONCE: usize = 250;
const SPREADS_PATH: &str = "/cluster/spreads";

/// Arguments of `polyraft keyspace`.
#[derive(Debug, Args)]
pub struct KeyspaceArgs {
    #[command(subcommand)]
    command: KeyspaceCommand,
}

#[derive(Debug, Subcommand)]
enum KeyspaceCommand {
    /// Show every keyspace, the nodes that it is on, and which of its replicas are live.
    List(AdminArgs),
    /// Create keyspaces: one, or thousands at once, as in `create shard-{1..1000}`. Waits until they serve.
    Create(CreateArgs),
    /// Move a keyspace to other nodes, and wait until it votes there. It serves meanwhile.
    ///
    /// It is refused if it would cost the keyspace its data, its quorum or live replicas.
    ///
    /// With --voters or another flag of a spread, the balancer chooses its nodes from then on.
    Move(MoveArgs),
    /// DELETE a keyspace with all that it holds.
    Remove(RemoveArgs),
    /// Make a keyspace of a snapshot of etcd, with its keys, leases, users and roles. Needs the role destroy.
    ///
    /// Keys keep their revisions. The keyspace's own revision jumps ahead, and all earlier ones count as compacted.
    Import(restore::ImportArgs),
    /// Give etcd's user root the password of the node's server.root_hash_file, as after a restore. Needs the role destroy.
    ResetRoot(ResetRootArgs),
}

#[derive(Debug, Args)]
struct ResetRootArgs {
    /// The keyspaces.
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
#[command(mut_group(SPREAD_FLAGS, |flags| flags.conflicts_with("nodes")))]
struct CreateArgs {
    #[command(flatten)]
    placed: PlacedNames,
    #[command(flatten)]
    spread: SpreadArgs,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
#[command(mut_arg("cancel", |cancel| cancel.conflicts_with("nodes")))]
#[command(mut_group(SPREAD_FLAGS, |flags| flags.conflicts_with_all(["nodes", "dry_run", "cancel", "accept_data_loss", "accept_fewer_replicas"])))]
struct MoveArgs {
    #[command(flatten)]
    placed: PlacedNames,
    #[command(flatten)]
    spread: SpreadArgs,
    #[command(flatten)]
    risk: RiskArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
struct RemoveArgs {
    /// Its name.
    name: String,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    change: ChangeArgs,
}

pub(crate) async fn run(args: KeyspaceArgs) -> Result<(), CommandError> {
    match args.command {
        KeyspaceCommand::List(admin) => admin.show(VIEW_PATH, tables::keyspaces).await,
        KeyspaceCommand::Create(args) => create(args).await,
        KeyspaceCommand::Move(args) => move_to(args).await,
        KeyspaceCommand::Remove(args) => remove(args).await,
        KeyspaceCommand::Import(args) => restore::import(args).await,
        KeyspaceCommand::ResetRoot(args) => reset_root(args).await,
    }
}

async fn reset_root(ResetRootArgs { names, change }: ResetRootArgs) -> Result<(), CommandError> {
    for name in names {
        let path = format!("/keyspaces/{}/root-resets", percent_encoded(&name));
        change.send(&path, &serde_json::json!({})).await?;
    }
    Ok(())
}

async fn create(CreateArgs { placed, spread, change }: CreateArgs) -> Result<(), CommandError> {
    let ((names, nodes), spread) = (placed.split()?, spread.change()?);
    names.iter().try_for_each(|name| keyspace_name::check(name)).map_err(ChangeError::Name)?;
    let [name] = &names[..] else { return create_all(&change, names, &nodes, &spread).await };
    if spread.is_empty() {
        let create = ClusterChange::CreateKeyspace { name: name.clone(), nodes };
        change.send("/cluster/changes", &create).await?;
    } else {
        let create = KeyspaceSpread::CreateKeyspace { name: name.clone(), spread };
        change.send(SPREADS_PATH, &create).await?;
    }
    change.until(|view| goals::keyspaces_served(view, &names)).await?;
    // Scripts take the group's id from the end of the standard output.
    tell(&format!("keyspace {name:?} serves\n"));
    Ok(())
}

/// Creates those of `names` that do not exist, each once.
async fn create_all(
    change: &ChangeArgs,
    mut names: Vec<String>,
    nodes: &[u64],
    spread: &SpreadChange,
) -> Result<(), CommandError> {
    let mut distinct = BTreeSet::new();
    names.retain(|name| distinct.insert(name.clone()));
    let before = change.view().await?;
    let running = before.health.iter().flat_map(|health| health.keyspaces.values());
    let mut existing: BTreeSet<_> = goals::by_name(&before).into_keys().collect();
    existing.extend(running.map(|group| group.name.as_str()));
    let existed = names.iter().filter(|name| existing.contains(name.as_str())).count();
    for (at, some) in names.chunks(CREATED_AT_ONCE).enumerate() {
        progress(&format!("{} of {} keyspaces asked for", at * CREATED_AT_ONCE, names.len()));
        let create = ClusterChange::CreateKeyspaces { names: some.to_vec(), nodes: nodes.to_vec() };
        let created = match spread.is_empty() {
            true => change.ask("/cluster/changes", &create).await.map(drop),
            false => create_spread(change, some, &existing, spread).await,
        };
        end_progress();
        created?;
    }
    change.until(|view| goals::keyspaces_served(view, &names)).await?;
    let created = wording::keyspace_count(names.len() - existed);
    print(&match existed {
        0 => format!("{created} created\n"),
        _ => format!("{created} created, {existed} existed already\n"),
    })
}

/// One at a time, so that each is placed with the earlier ones in view.
async fn create_spread(
    change: &ChangeArgs,
    names: &[String],
    existing: &BTreeSet<&str>,
    spread: &SpreadChange,
) -> Result<(), CommandError> {
    for name in names {
        if !existing.contains(name.as_str()) {
            let (name, spread) = (name.clone(), spread.clone());
            change.ask(SPREADS_PATH, &KeyspaceSpread::CreateKeyspace { name, spread }).await?;
        }
    }
    Ok(())
}

async fn move_spread(
    mut change: ChangeArgs,
    confirm: &ConfirmArgs,
    name: &str,
    spread: SpreadChange,
) -> Result<(), CommandError> {
    let effect = format!("the balancer would place keyspace {name:?} by {}\n", flags(&spread));
    if !change.goes_on(confirm, &effect).await? {
        return Ok(());
    }
    change.send(SPREADS_PATH, &KeyspaceSpread::MoveKeyspace { name: name.into(), spread }).await?;
    let placed = || async {
        let view = change.get(VIEW_PATH).await?;
        if let Some(progress) = goals::unconfirmed(&view) {
            return Ok(progress);
        }
        let group = goals::by_name(&view).get(name).map_or(0, |keyspace| keyspace.group);
        let view: BalanceView = change.get(&format!("/balance?group={group}")).await?;
        Ok(placement::placed(&view.conditions, &view.counts))
    };
    change.follow(placed).await
}

async fn move_to(args: MoveArgs) -> Result<(), CommandError> {
    let MoveArgs { placed, spread, risk, confirm, mut change } = args;
    let ((name, nodes), spread) = (placed.split_one()?, spread.change()?);
    if !spread.is_empty() {
        return move_spread(change, &confirm, &name, spread).await;
    }
    let moved = ClusterChange::MoveKeyspace { name: name.clone(), nodes: nodes.clone() };
    let sent = change.send_confirmed("/cluster/changes", &moved, risk.options(), &confirm).await?;
    let Some(before) = sent else { return Ok(()) };
    let group = goals::by_name(&before).get(name.as_str()).map(|keyspace| keyspace.group);
    change.until(|view| goals::keyspace_moved(view, &name, group, &nodes)).await
}

async fn remove(args: RemoveArgs) -> Result<(), CommandError> {
    let RemoveArgs { name, confirm, mut change } = args;
    let (removal, plain) =
        (ClusterRemoval::Keyspace { name: name.clone() }, ChangeOptions::default());
    let sent = change.send_confirmed("/cluster/removals", &removal, plain, &confirm).await?;
    let Some(before) = sent else { return Ok(()) };
    // By id: the name is free at once, and may be given to another keyspace.
    let named = before.report.keyspaces.iter().filter(|keyspace| keyspace.name == name);
    let groups: Vec<_> = named.map(|keyspace| keyspace.group).collect();
    if groups.is_empty() {
        return Ok(());
    }
    change.until(|view| goals::keyspace_deleted(view, &name, &groups)).await
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::commands::Cli;

    #[test]
    fn a_spread_goes_with_no_option_that_it_would_ignore() {
        let line = "polyraft keyspace move a --token-file t --voters 3 --distinct zone";
        let parses = |other| Cli::try_parse_from(line.split(' ').chain([other])).is_ok();
        assert!(parses("--yes"));
        for other in ["--nodes=1", "--cancel", "--dry-run", "--accept-data-loss"] {
            assert!(!parses(other), "{other}");
        }
    }

    #[test]
    fn a_cancel_goes_with_nothing_that_asks_for_a_change() {
        let parses = |line: &str| {
            Cli::try_parse_from(format!("polyraft {line} --token-file t").split(' ')).is_ok()
        };
        for command in ["keyspace move a", "cluster remove 3"] {
            assert!(parses(&format!("{command} --cancel")));
            assert!(parses(&format!("{command} --dry-run --accept-data-loss --timeout 5s")));
            for other in ["--dry-run", "--accept-data-loss", "--dead", "--nodes 1"] {
                assert!(!parses(&format!("{command} --cancel {other}")), "{command} {other}");
            }
        }
    }
}
