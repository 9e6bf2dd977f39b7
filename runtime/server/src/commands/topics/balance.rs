//! `polyraft balance`: how replicas and leaders are spread, and the balancer's controls.

use clap::{ArgGroup, Args};
use polyraft_service::cluster::balance_view::{BalanceView, PlanView};
use serde_json::json;

use super::tables;
use crate::commands::client::admin_args::AdminArgs;
use crate::commands::client::change_args::ChangeArgs;
use crate::commands::client::wait::{Progress, WaitArgs};
use crate::commands::error::CommandError;
use crate::commands::goals::placement;

/// Arguments of `polyraft balance`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").requires("token_file").conflicts_with_all(["dry_run", "json", "watch"])))]
#[command(mut_arg("timeout", |timeout| timeout.requires("action")))]
#[command(mut_arg("token_file", |file| file.help("The file with a token: of the role operate for --apply, --pause and --cancel")))]
pub struct BalanceArgs {
    /// Print the moves that the balancer would plan now, with reasons and bytes. Changes nothing.
    #[arg(long)]
    dry_run: bool,
    /// End a pause, plan at once, and wait until nothing is left to move.
    #[arg(long, group = "action")]
    apply: bool,
    /// Begin no further move until --apply, NOT EVEN TO REPLACE A DEAD NODE.
    #[arg(long, group = "action")]
    pause: bool,
    /// Pause, and take back the balancer's moves that are under way.
    #[arg(long, group = "action")]
    cancel: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(crate) async fn run(args: BalanceArgs) -> Result<(), CommandError> {
    let BalanceArgs { dry_run, apply, pause, cancel, admin, wait } = args;
    let path = match (apply, pause, cancel) {
        (true, ..) => "/balance/resume",
        (_, true, _) => "/balance/pause",
        (.., true) => "/balance/cancel",
        _ if dry_run => return admin.show("/balance/plan", tables::plan).await,
        _ => return admin.show("/balance", tables::balance).await,
    };
    let token_file = admin.token_file.expect("every action requires it");
    let change = ChangeArgs::new(admin.admin, token_file, wait);
    change.send(path, &json!({})).await?;
    if apply { change.follow(|| progress(&change)).await } else { Ok(()) }
}

/// A plan asks every node, so it is requested only while nothing moves.
async fn progress(change: &ChangeArgs) -> Result<Progress, CommandError> {
    let view: BalanceView = change.get("/balance").await?;
    if view.counts.moving > 0 || !view.conditions.is_confirmed {
        return Ok(placement::moved(&view.conditions, view.counts.moving, 0));
    }
    let plan: PlanView = change.get("/balance/plan").await?;
    // The plan leaves out the moves that have begun meanwhile.
    let BalanceView { conditions, counts, .. } = change.get("/balance").await?;
    Ok(match placement::moved(&conditions, counts.moving, plan.moves.len() + plan.more) {
        Progress::Done(_) => Progress::Done(tables::plan(&plan)),
        open => open,
    })
}
