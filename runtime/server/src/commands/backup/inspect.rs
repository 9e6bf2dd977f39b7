//! `polyraft inspect`: what a stopped node has stored, and what of it is damaged.

use std::fmt::{Display, Write};
use std::path::PathBuf;

use clap::Args;
use indicatif::ProgressBar;
use polyraft::inspection::{StoredEntry, StoredNode, StoredReplica};
use polyraft::{GroupId, LogIndex, NodeId, ReplicaId};
use serde_json::{Value, json};

use crate::commands::client::admin_args::{Table, print};
use crate::commands::error::CommandError;

/// What the text shows of one command.
const SHOWN_BYTES_MAX: usize = 200;

/// Arguments of `polyraft inspect`.
#[derive(Debug, Args)]
pub struct InspectArgs {
    /// The node's data directory, or a copy of it. Nothing is written there.
    dir: PathBuf,
    /// Only this group: its name, TOPIC/INDEX, or else its id.
    #[arg(long, value_name = "NAME|ID")]
    group: Option<String>,
    /// Show this entry of the group's log, with its commands.
    #[arg(long, value_name = "INDEX", requires = "group", conflicts_with = "verify")]
    entry: Option<u64>,
    /// Read every entry, value and state file, and check its checksum.
    #[arg(long)]
    verify: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &InspectArgs) -> Result<(), CommandError> {
    let mut node = StoredNode::open(&args.dir)?;
    let (groups, dir) = (node.groups(), args.dir.clone());
    let only = args.group.as_deref().map(|asked| find(&node, &groups, asked)).transpose()?;
    if let Some((group, index)) = only.zip(args.entry) {
        let entry = node.entry(group, LogIndex::new(index))?;
        return print(&match args.json {
            true => format!("{:#}\n", entry_json(group, index, &entry)),
            false => entry_text(group, index, &entry),
        });
    }
    // It is drawn only on a terminal.
    let progress = ProgressBar::new(only.map_or(groups.len(), |_| 1) as u64);
    progress.tick();
    if args.verify {
        node.verify_keys();
    }
    let wanted = |group| only.is_none_or(|only| only == group);
    let replicas: Vec<_> = match args.verify {
        true => progress.wrap_iter(node.verify(wanted)).collect(),
        false => progress.wrap_iter(node.replicas(wanted)).collect(),
    };
    progress.finish_and_clear();
    print(&match args.json {
        true => format!("{:#}\n", node_json(&node, &replicas, args.verify)),
        false => node_text(&node, &replicas, args.verify),
    })?;
    let is_whole = node.damage().is_empty() && replicas.iter().all(|it| it.damage.is_empty());
    if is_whole { Ok(()) } else { Err(CommandError::Damaged { dir }) }
}

fn find(
    node: &StoredNode,
    groups: &[(GroupId, String)],
    asked: &str,
) -> Result<GroupId, CommandError> {
    // A name can pass to a later group before the earlier one's replica is deleted.
    let by_name = groups.iter().rfind(|(_, name)| name == asked);
    let by_id = || groups.iter().find(|(group, _)| asked.parse() == Ok(group.get()));
    let by_title = || Some(node.titles().into_iter().rfind(|(_, title)| title == asked)?.0);
    by_name.or_else(by_id).map(|(group, _)| *group).or_else(by_title).ok_or_else(|| {
        CommandError::NotStored { group: asked.to_owned(), damage: node.damage().to_vec() }
    })
}

fn node_text(node: &StoredNode, replicas: &[StoredReplica], is_verified: bool) -> String {
    let owner = node.owner().map(|(cluster, id)| format!("node {id} of cluster {cluster:?}"));
    let mut text = format!(
        "{}, groups: {}\n\n",
        owner.as_deref().unwrap_or("an unknown node"),
        replicas.len()
    );
    let mut table = Table::new([
        ">group",
        "name",
        ">term",
        ">compacted",
        ">applied",
        ">commit",
        ">last",
        ">last term",
        ">rows",
        ">bytes",
        "voters",
    ]);
    let mut findings: Vec<_> = node.damage().iter().map(|it| format!("damaged: {it}")).collect();
    findings.extend(node.fenced().map(|why| format!("fenced: {why}")));
    let titles = node.titles();
    for StoredReplica { group, name, log, state, fenced, damage, .. } in replicas {
        let (log, name) =
            (log.as_ref(), titles.get(group).unwrap_or(name).escape_debug().to_string());
        let voters = log.map(|it| nodes(&it.configuration, &it.configuration.voters));
        findings.extend(damage.iter().map(|what| format!("damaged: {name}: {what}")));
        findings.extend(fenced.iter().map(|why| format!("fenced: {name}: {why}")));
        table.push([
            group.to_string(),
            name,
            cell(log.map(|it| it.term)),
            cell(log.map(|it| it.compacted)),
            cell(state.map(|it| it.applied)),
            cell(log.map(|it| it.commit)),
            cell(log.map(|it| it.last)),
            cell(log.map(|it| it.last_term)),
            cell(state.map(|it| it.rows)),
            cell(state.map(|it| it.bytes + it.file_bytes)),
            cell(voters.map(|it| Vec::from_iter(it.iter().map(u64::to_string)).join(","))),
        ]);
    }
    if findings.is_empty() {
        findings.push(match is_verified {
            true => "no damage: every entry and value matches its checksum".to_owned(),
            false => "no damage was met; --verify reads every entry and value".to_owned(),
        });
    }
    for folder in node.set_aside() {
        findings.push(format!("set aside, and not inspected: {}", folder.display()));
    }
    let _ = write!(text, "{}\n{}\n", table.text(), findings.join("\n"));
    text
}

fn cell(value: Option<impl Display>) -> String {
    value.map_or_else(|| "?".to_owned(), |value| value.to_string())
}

/// The nodes of these replicas.
fn nodes(configuration: &polyraft::Configuration, replicas: &[ReplicaId]) -> Vec<u64> {
    replicas.iter().filter_map(|replica| configuration.node_of(*replica)).map(NodeId::get).collect()
}

fn node_json(node: &StoredNode, replicas: &[StoredReplica], is_verified: bool) -> Value {
    json!({
        "cluster": node.owner().map(|(cluster, _)| cluster),
        "node": node.owner().map(|(_, node)| node.get()),
        "verified": is_verified,
        "fenced": node.fenced(),
        "damage": node.damage(),
        "set_aside": Value::from_iter(node.set_aside().iter().map(|it| it.display().to_string())),
        "groups": Value::from_iter(replicas.iter().map(replica_json)),
    })
}

fn replica_json(replica: &StoredReplica) -> Value {
    let log = replica.log.as_ref().map(|log| {
        let members = &log.configuration;
        json!({
            "term": log.term.get(),
            "vote": log.vote.map(ReplicaId::get),
            "compacted": log.compacted.get(),
            "commit": log.commit.get(),
            "last": log.last.get(),
            "last_term": log.last_term.get(),
            "bytes": log.bytes,
            "voters": nodes(members, &members.voters),
            "voters_outgoing": nodes(members, &members.voters_outgoing),
            "learners": nodes(members, &members.learners),
        })
    });
    json!({
        "group": replica.group.get(),
        "name": replica.name,
        "replica": replica.replica.get(),
        "log": log,
        "state": replica.state.map(|it| json!({ "applied": it.applied.get(), "rows": it.rows, "bytes": it.bytes, "files": it.files, "file_bytes": it.file_bytes })),
        "fenced": replica.fenced,
        "damage": replica.damage,
    })
}

fn kind(entry: &StoredEntry) -> &'static str {
    match entry.time_ms {
        _ if entry.is_configuration => "configuration",
        Some(_) => "commands",
        None => "empty",
    }
}

fn entry_text(group: GroupId, index: u64, entry: &StoredEntry) -> String {
    let heading = format!("group {group}, entry {index}, term {}: {}", entry.term, kind(entry));
    let Some(time_ms) = entry.time_ms else { return heading + "\n" };
    let mut table = Table::new([">command", ">bytes", "start"]);
    for (position, command) in entry.commands.iter().enumerate() {
        let start = command[..command.len().min(SHOWN_BYTES_MAX)].escape_ascii();
        table.push([position.to_string(), command.len().to_string(), start.to_string()]);
    }
    format!("{heading}, proposed at {time_ms} ms after the Unix epoch\n\n{}", table.text())
}

fn entry_json(group: GroupId, index: u64, entry: &StoredEntry) -> Value {
    let hex = |command: &polyraft::Bytes| format!("{command:x}");
    json!({
        "group": group.get(),
        "index": index,
        "term": entry.term.get(),
        "kind": kind(entry),
        "time_ms": entry.time_ms,
        "commands": Value::from_iter(entry.commands.iter().map(hex)),
    })
}
