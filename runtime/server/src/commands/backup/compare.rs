//! `polyraft cluster compare` and `polyraft cluster replace`.

use std::collections::BTreeMap;
use std::time::Instant;

use clap::{ArgGroup, Args};
use indicatif::HumanBytes;
use polyraft::backup::transfer;
use polyraft_service::cluster::maintenance::ComparisonReport;
use polyraft_service::cluster::wording;

use super::lines;
use super::transactions::{MAY_BE_TORN, is_partition};
use crate::admin_client::{self, Authorized};
use crate::commands::client::admin_args::{print, sentences, tell};
use crate::commands::client::change_args::{agree, is_terminal};
use crate::commands::client::remote::{Remote, RemoteArgs, shown_progress};
use crate::commands::client::wait::end_progress;
use crate::commands::error::CommandError;

/// Groups that are compared at once.
const AT_ONCE: usize = 2;

/// Arguments of `polyraft cluster compare`.
#[derive(Debug, Args)]
pub(crate) struct CompareArgs {
    /// Only this keyspace, topic or TOPIC/INDEX. May be given several times.
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// Print each group's result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    remote: RemoteArgs,
}

/// Arguments of `polyraft cluster replace`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("replicas").args(["node", "from"]).required(true)))]
pub(crate) struct ReplaceArgs {
    /// The keyspace, or TOPIC/INDEX.
    #[arg(long, value_name = "NAME")]
    group: String,
    /// The node whose replica is deleted. Its new one is a copy of the leader's.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// Keep only this node's replica: ALL OTHERS are deleted, and copied from it. The group stops for a moment.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// With --from: go on though that replica is behind. ACKNOWLEDGED WRITES MAY BE LOST.
    #[arg(long, conflicts_with = "node")]
    accept_data_loss: bool,
    /// Skip the confirmation, which is asked for only on a terminal.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    remote: RemoteArgs,
}

pub(crate) async fn compare(args: CompareArgs) -> Result<(), CommandError> {
    let (remote, began) = (args.remote.open()?, Instant::now());
    let groups = transfer::named_groups(&remote, &args.groups).await?;
    let meter = transfer::Meter::new("comparing", groups.len(), u64::MAX, &shown_progress());
    let compared = transfer::each(groups, AT_ONCE, |group| {
        let (remote, meter) = (remote.clone(), meter.clone());
        async move {
            let report: ComparisonReport =
                remote.post(&format!("/cluster/comparisons/{}", group.group), &()).await?;
            meter.add(1, report.bytes);
            Ok::<_, CommandError>((group.title, report))
        }
    });
    let compared = compared.await;
    end_progress();
    let all = BTreeMap::from_iter(compared?);
    let is_equal = |it: &&ComparisonReport| {
        it.difference.is_none() && it.left_out.is_empty() && it.nodes.len() > 1
    };
    let (equal, bytes) =
        (all.values().filter(is_equal).count(), all.values().map(|it| it.bytes).sum());
    let alone = all.values().filter(|it| it.nodes.len() < 2 && it.left_out.is_empty()).count();
    let alone = if alone > 0 { format!(", with one replica: {alone}") } else { String::new() };
    print(&match args.json {
        true => format!("{:#}\n", serde_json::json!(all)),
        false => format!(
            "groups with equal replicas: {equal} of {}{alone}; {}; {:.1} s\n",
            all.len(),
            HumanBytes(bytes),
            began.elapsed().as_secs_f64()
        ),
    })?;
    let differences = lines(all.iter().filter_map(|(title, it)| {
        let outcome = match &it.minority[..] {
            [] => "no majority agrees, so all stay in service".to_owned(),
            minority => format!("out of service on {}", wording::nodes(minority)),
        };
        Some(format!("{title:?}: {}; {outcome}", it.difference.as_ref()?))
    }));
    let left_out =
        lines(all.iter().flat_map(|(title, it)| {
            it.left_out.iter().map(move |why| format!("{title:?}: {why}"))
        }));
    let findings = [("replicas differ:", differences), ("not compared:", left_out)];
    let findings = findings
        .into_iter()
        .filter(|(_, it)| !it.is_empty())
        .map(|(what, it)| format!("{what}{it}"));
    match Vec::from_iter(findings).join("\n") {
        text if text.is_empty() => Ok(()),
        text => Err(CommandError::failed(text)),
    }
}

pub(crate) async fn replace(
    ReplaceArgs { group: name, node, from, accept_data_loss, yes, remote }: ReplaceArgs,
) -> Result<(), CommandError> {
    let remote = remote.open()?;
    let [group] = &transfer::named_groups(&remote, std::slice::from_ref(&name)).await?[..] else {
        return Err(CommandError::failed(format!(
            "{name:?} means several groups: name one, as in {name}/0 or id:ID"
        )));
    };
    let asks = is_terminal() && !yes;
    if let Some(from) = from {
        if asks {
            tell(&format!("all replicas of {name:?} but that on node {from} would be deleted\n"));
            agree().await?;
        }
        let path = format!("/cluster/replacements/{}", group.group);
        let request = serde_json::json!({ "from": from, "accept_data_loss": accept_data_loss });
        let replaced = remote.post::<Vec<u64>>(&path, &request).await;
        end_progress();
        let others = match &replaced?[..] {
            [] => "it has no other replica".to_owned(),
            nodes => format!("it is deleted on {}, and copied anew", wording::nodes(nodes)),
        };
        let note = if accept_data_loss && is_partition(&group.title) { MAY_BE_TORN } else { "" };
        return print(&format!("{name:?} goes on from node {from}; {others}\n{note}"));
    }
    let node = node.expect("clap requires --node or --from");
    if asks {
        tell(&format!("the replica of {name:?} on node {node} would be deleted\n"));
        agree().await?;
    }
    let (Remote { admin, token, .. }, path) =
        (remote, format!("/cluster/replacements/{}/{node}", group.group));
    let request = Authorized { method: "POST", path: &path, token: token.as_str(), body: "" };
    print(&sentences(&admin, &admin_client::send(&admin, request).await?, "")?)
}
