//! `polyraft cluster recover`: the plan as a file and in words, and its application.

use std::fmt::Write as _;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use polyraft::REGISTRY_GROUP;
use polyraft::recovery::{Fate, RecoveryPlan, Survivor};
use polyraft_service::cluster::maintenance::RecoveryRequest;
use polyraft_service::cluster::wording;

use super::{lines, time};
use crate::commands::client::admin_args::{Table, print, tell};
use crate::commands::client::change_args::{agree, is_terminal};
use crate::commands::client::remote::{Remote, RemoteArgs};
use crate::commands::client::wait::end_progress;
use crate::commands::error::CommandError;

/// Arguments of `polyraft cluster recover`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("step").args(["dead", "groups", "apply"]).required(true).multiple(true)))]
pub(crate) struct RecoverArgs {
    /// Plan a recovery without the data of these nodes, as in 2,3. They must be down, and stay down.
    #[arg(long, value_name = "NODES", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    dead: Vec<u64>,
    /// Plan it only for this keyspace, topic or TOPIC/INDEX. May be given several times.
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// Write the plan to this file, which must not exist. Without it the plan is only shown.
    #[arg(long, value_name = "FILE")]
    plan: Option<PathBuf>,
    /// Carry out the plan in this file. ACKNOWLEDGED WRITES MAY BE LOST. Needs the role destroy.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["dead", "groups", "plan"])]
    apply: Option<PathBuf>,
    /// Skip the confirmation, which is asked for only on a terminal.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    remote: RemoteArgs,
}

fn failed(path: &Path, why: impl std::fmt::Display) -> CommandError {
    CommandError::failed(format!("{}: {why}", path.display()))
}

pub(crate) async fn run(args: RecoverArgs) -> Result<(), CommandError> {
    let remote = args.remote.open()?;
    if let Some(path) = &args.apply {
        return apply(&remote, path, args.yes).await;
    }
    let request = RecoveryRequest { dead: args.dead, groups: args.groups };
    tell("checking the survivors for damage: each reads all of its data\n");
    let plan: RecoveryPlan = remote.post("/cluster/recoveries/plan", &request).await?;
    end_progress();
    let next = match &args.plan {
        Some(path) => {
            let file = std::fs::File::create_new(path);
            let written = file.and_then(|mut file| writeln!(file, "{:#}", serde_json::json!(plan)));
            written.map_err(|error| failed(path, error))?;
            format!("to carry it out: polyraft cluster recover --apply {}", path.display())
        }
        None => "to carry it out, first write it to a file with --plan FILE".to_owned(),
    };
    print(&format!("{}\nno data has changed; {next}\n", described(&plan)))
}

async fn apply(remote: &Remote, path: &Path, yes: bool) -> Result<(), CommandError> {
    let text = polyraft::config_text::read_text_file(path).map_err(|error| failed(path, error))?;
    let plan: RecoveryPlan = serde_json::from_str(&text).map_err(|error| {
        failed(
            path,
            format_args!("not a plan that `polyraft cluster recover --plan` has written: {error}"),
        )
    })?;
    if is_terminal() && !yes {
        tell(&described(&plan));
        agree().await?;
    }
    let done: RecoveryPlan = remote.post("/cluster/recoveries/apply", &plan).await?;
    end_progress();
    let count = |is_it: fn(&Fate) -> bool| done.groups.iter().filter(|it| is_it(&it.fate)).count();
    let mut text = match done.groups.len() {
        0 => "nothing is left to do: these groups have a quorum\n".to_owned(),
        _ => format!(
            "groups recovered: {}, lost and removed: {}, left faulted: {}\n",
            count(|it| matches!(it, Fate::Recovered(_))),
            count(|it| *it == Fate::Lost),
            count(|it| matches!(it, Fate::Faulted(_)))
        ),
    };
    if !done.dead.is_empty() {
        let dead = wording::nodes(&Vec::from_iter(done.dead.keys().copied()));
        let _ = writeln!(
            text,
            "the data of {dead} is given up: start each with an empty directory, or remove it with `polyraft cluster remove --dead`"
        );
    }
    let unverified = count(|fate| matches!(fate, Fate::Recovered(it) if it.is_unverified));
    if unverified > 0 {
        let _ = writeln!(text, "warning: groups whose survivor was NOT VERIFIED: {unverified}");
    }
    print(&text)?;
    let faulted = done.groups.iter().filter(|it| matches!(it.fate, Fate::Faulted(_)));
    match lines(faulted.map(|it| format!("{:?}", it.title))) {
        names if names.is_empty() => Ok(()),
        names => Err(CommandError::failed(format!(
            "these stay down, and their nodes unready. If a restart mends their faults, as with a newer program, do that and \
             recover again. Otherwise restore them with --replace, or remove them:{names}"
        ))),
    }
}

fn described(plan: &RecoveryPlan) -> String {
    let mut table = Table::new([
        "group",
        ">goes on from node",
        ">up to entry",
        ">not known as committed",
        "what may be missing",
    ]);
    let mut notes = String::new();
    for group in &plan.groups {
        let is_registry = group.group == REGISTRY_GROUP.get();
        let title = if is_registry {
            "(registry)".to_owned()
        } else {
            group.title.escape_debug().to_string()
        };
        let none = |what: String| [title.clone(), "-".into(), "-".into(), "-".into(), what];
        table.push(match &group.fate {
            Fate::Recovered(it) => {
                for warning in warnings(it) {
                    let _ = writeln!(notes, "{title}: {warning}");
                }
                if is_registry && it.log_damage.is_some() {
                    let _ = writeln!(notes, "{title}: a topic or keyspace is LOST if it was created later, or if no log has it");
                }
                let what =
                    if is_registry { "changes of nodes, keyspaces and topics" } else { "writes" };
                let missing = match (it.written_ms, &it.log_damage) {
                    (_, Some(_)) => format!("{what} after that entry"),
                    (Some(ms), None) => format!("{what} from {} on", time(ms)),
                    (None, None) => format!("any {what}"),
                };
                [
                    title,
                    it.node.to_string(),
                    it.last.to_string(),
                    (it.last - it.commit).to_string(),
                    missing,
                ]
            }
            Fate::Faulted(why) => none(format!("it stays down, with no sound replica: {why}")),
            _ => none("EVERYTHING: no replica is left, and it is removed".into()),
        });
    }
    for title in &plan.left_out {
        let what =
            "it is not named, and stays down, but its data on the dead nodes is GIVEN UP too";
        let _ = writeln!(notes, "{}: {what}", title.escape_debug());
    }
    if plan.groups.iter().any(|it| super::transactions::is_partition(&it.title)) {
        notes += super::transactions::MAY_BE_TORN;
    }
    let dead = match Vec::from_iter(plan.dead.keys().copied()) {
        dead if dead.is_empty() => String::new(),
        dead => format!(" without the data of {}", wording::nodes(&dead)),
    };
    format!("recovery of cluster {:?}{dead}\n\n{}{notes}", plan.cluster, table.text())
}

/// The losses and risks of going on from `survivor` that the table does not show.
fn warnings(survivor: &Survivor) -> Vec<String> {
    let mut all = Vec::from_iter(survivor.faults.iter().map(|why| format!("passed over {why}")));
    if !survivor.deleted_on.is_empty() {
        let nodes = wording::nodes(&survivor.deleted_on);
        all.push(format!("the faulted replicas on {nodes} are DELETED"));
    }
    if let Some(why) = &survivor.log_damage {
        all.push(format!(
            "the survivor's LOG IS DAMAGED, and all after entry {} is LOST: {why}",
            survivor.last
        ));
    }
    if let Some(last) = survivor.deleted_last {
        all.push(format!("the entries after {}, up to {last}, are LOST", survivor.last));
    }
    if let Some(why) = &survivor.damage {
        all.push(format!("NO SOUND REPLICA is left; on the survivor, {why}"));
    }
    if survivor.is_unverified {
        all.push(format!(
            "the survivor is NOT VERIFIED, and may be damaged: node {} runs an earlier release",
            survivor.node
        ));
    }
    all
}
