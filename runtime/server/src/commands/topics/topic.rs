//! `polyraft topic`: the topics of a running cluster.

use clap::{Args, Subcommand};
use polyraft_service::cluster::group_state::{Conditions, Counts};
use polyraft_service::cluster::topic_request::{ConfigChange, Pin, TopicChange};
use polyraft_service::cluster::topic_view::{TopicSummary, TopicView};
use serde::de::IgnoredAny;
use serde_json::json;

use super::tables;
use crate::commands::client::admin_args::{AdminArgs, print, tell};
use crate::commands::client::change_args::{ChangeArgs, ConfirmArgs};
use crate::commands::client::placed_names::ids_in;
use crate::commands::client::spread_args::{SpreadArgs, each_once};
use crate::commands::client::wait::Progress;
use crate::commands::error::CommandError;
use crate::commands::error::change::ChangeError;
use crate::commands::goals::{self, placement};

/// Arguments of `polyraft topic`.
#[derive(Debug, Args)]
pub struct TopicArgs {
    #[command(subcommand)]
    command: TopicCommand,
}

#[derive(Debug, Subcommand)]
enum TopicCommand {
    /// Create a topic, and wait until every partition has a leader.
    Create(CreateArgs),
    /// Show the topics, and how many of their partitions need attention.
    List(ListArgs),
    /// Show a topic, and each partition's leader, term, replicas and those in sync.
    Describe(DescribeArgs),
    /// Change what the flags name, and wait until the partitions meet a new spread.
    Alter(AlterArgs),
    /// Add partitions, and wait until each has a leader.
    AddPartitions(AddArgs),
    /// DELETE a topic with the data of all its partitions.
    Delete(DeleteArgs),
    /// Move a partition's leadership to a voter that is in sync, and keep it there.
    MoveLeader(LeaderArgs),
}

#[derive(Debug, Args)]
struct Target {
    /// The topic's name.
    #[arg(value_parser = topic_name)]
    name: String,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
struct ConfigArgs {
    #[command(flatten)]
    spread: SpreadArgs,
    /// Refuse writes unless this many voters are in sync. A new topic has 2, or 1 with a single voter.
    #[arg(long, value_name = "N")]
    min_in_sync: Option<u8>,
    /// Store a setting for your own programs. May be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
    /// Store up to 16 KiB of text for your own programs.
    #[arg(long, value_name = "TEXT")]
    metadata: Option<String>,
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// How many partitions, 1 to 10,000.
    #[arg(long, value_name = "N", default_value_t = 1)]
    partitions: u32,
    /// The service of its partitions. Default: keyspace, or the only kind of an embedding program.
    #[arg(long)]
    kind: Option<String>,
    /// Keep a partition on these nodes, as in 0=1,2,3. The first one leads. May be repeated.
    #[arg(long, value_name = "INDEX=NODES", value_parser = pin)]
    pin: Vec<Pin>,
    #[command(flatten)]
    config: ConfigArgs,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
struct ListArgs {
    /// Begin after this topic. One answer has up to 10,000.
    #[arg(long, value_name = "NAME", value_parser = topic_name)]
    after: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, Args)]
struct DescribeArgs {
    /// The topic's name.
    #[arg(value_parser = topic_name)]
    name: String,
    /// Ask the leaders how far each replica is behind.
    #[arg(long)]
    lag: bool,
    /// Begin with this partition. One answer has up to 10,000, or 100 with --lag.
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    from: u32,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, Args)]
struct AlterArgs {
    #[command(flatten)]
    config: ConfigArgs,
    /// Remove a setting. May be repeated.
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Fail unless the topic has this epoch.
    #[arg(long)]
    epoch: Option<u64>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
struct AddArgs {
    /// How many partitions the topic has afterwards: up to 10,000 more than now.
    #[arg(long, value_name = "N")]
    total: u32,
    /// Keep a new partition on these nodes, as in 12=1,2,3. The first one leads. May be repeated.
    #[arg(long, value_name = "INDEX=NODES", value_parser = pin)]
    pin: Vec<Pin>,
    /// Fail unless the topic has this epoch.
    #[arg(long)]
    epoch: Option<u64>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
struct DeleteArgs {
    /// Delete an internal topic, and with it all of Kafka's users, committed offsets or transactions.
    #[arg(long)]
    accept_data_loss: bool,
    /// Fail unless the topic has this epoch.
    #[arg(long)]
    epoch: Option<u64>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
struct LeaderArgs {
    /// The partition's index.
    #[arg(long, value_name = "INDEX")]
    partition: u32,
    /// The node that leads it from now on.
    #[arg(long, value_name = "NODE", required_unless_present = "unpin", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
    /// Let the balancer choose its leader again.
    #[arg(long, conflicts_with = "to")]
    unpin: bool,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn run(args: TopicArgs) -> Result<(), CommandError> {
    match args.command {
        TopicCommand::Create(CreateArgs { partitions, kind, pin, config, target }) => {
            let config = config.change(Vec::new())?;
            target.send(TopicChange::Create { kind, partitions, pins: pin, config }).await?;
            target.until(placement::led).await
        }
        TopicCommand::List(ListArgs { after, admin }) => {
            let path = format!("/topics?after={}", after.unwrap_or_default());
            admin.show(&path, tables::topics).await
        }
        TopicCommand::Describe(DescribeArgs { name, lag, from, admin }) => {
            let path = format!("/topics/{name}?from={from}&lag={lag}");
            admin.show(&path, |view| tables::topic(view, lag)).await
        }
        TopicCommand::Alter(args) => alter(args).await,
        TopicCommand::AddPartitions(AddArgs { total, pin, epoch, target }) => {
            target.send(TopicChange::AddPartitions { epoch, total, pins: pin }).await?;
            target.until(placement::led).await
        }
        TopicCommand::Delete(args) => delete(args).await,
        TopicCommand::MoveLeader(LeaderArgs { partition, to, unpin, target }) => {
            target.send(TopicChange::MoveLeader { partition, to: to.filter(|_| !unpin) }).await
        }
    }
}

async fn alter(AlterArgs { config, unset, epoch, target }: AlterArgs) -> Result<(), CommandError> {
    let config = config.change(unset)?;
    if config == ConfigChange::default() {
        let why = "nothing to alter: give a flag such as --voters or --set".to_owned();
        return Err(ChangeError::Failed { why }.into());
    }
    let (stays, minimum) = (config.spread.is_empty(), config.min_in_sync);
    target.send(TopicChange::Alter { epoch, config }).await?;
    if let Some(minimum) = minimum
        && let Ok(view) = target.change.query(target.view()).await
        && let Counts { refusing_writes: refusing @ 1.., groups, .. } = view.topic.counts
    {
        tell(&format!(
            "warning: {refusing} of {groups} partitions refuse writes. Each needs {minimum} voters in sync now; `polyraft topic describe` says what it lacks\n"
        ));
    }
    if stays { Ok(()) } else { target.until(placement::placed).await }
}

/// Deletes only the epoch that the operator has confirmed.
async fn delete(args: DeleteArgs) -> Result<(), CommandError> {
    let DeleteArgs { accept_data_loss, epoch: expected, confirm, mut target } = args;
    let topic = match target.change.query(target.view()).await {
        Err(CommandError::Admin(error))
            if error.reason().is_some_and(|why| why.starts_with("there is no topic")) =>
        {
            return print(&format!("there is no topic {:?}: nothing to delete\n", target.name));
        }
        view => view?.topic,
    };
    let TopicSummary { name, epoch, group_prefix, counts: Counts { groups, .. }, .. } = topic;
    if let Some(expected) = expected.filter(|expected| *expected != epoch) {
        let why = format!("topic {name:?} has epoch {epoch}, not the expected {expected}");
        return Err(ChangeError::Failed { why }.into());
    }
    if confirm.shows_effect() {
        target.check_removal(accept_data_loss).await?;
    }
    let effect = format!("topic {name:?} would be deleted, with the data of {groups} partitions\n");
    if !target.change.goes_on(&confirm, &effect).await? {
        return Ok(());
    }
    // Earlier releases refuse a field that they do not know.
    let removal = match accept_data_loss {
        true => json!({ "epoch": epoch, "accept_data_loss": true }),
        false => json!({ "epoch": epoch }),
    };
    target.change.send(&format!("/topics/{name}/removals"), &removal).await?;
    target.change.until(|view| goals::topic_deleted(view, &name, &group_prefix)).await
}

impl Target {
    async fn send(&self, change: TopicChange) -> Result<(), CommandError> {
        self.change.send(&format!("/topics/{}/changes", self.name), &change).await
    }

    async fn check_removal(&self, accept_data_loss: bool) -> Result<(), CommandError> {
        let path =
            format!("/topics/{}/removal-check?accept_data_loss={accept_data_loss}", self.name);
        match self.change.query(self.change.get::<IgnoredAny>(&path)).await {
            Err(CommandError::Admin(error)) if error.is_not_found() => {
                tell(
                    "warning: the node runs an older version, which checks a deletion only when it is made\n",
                );
                Ok(())
            }
            checked => checked.map(drop),
        }
    }

    async fn view(&self) -> Result<TopicView, CommandError> {
        self.change.get(&format!("/topics/{}?limit=0", self.name)).await
    }

    async fn until(&self, goal: fn(&Conditions, &Counts) -> Progress) -> Result<(), CommandError> {
        let poll = || async { self.view().await.map(|it| goal(&it.conditions, &it.topic.counts)) };
        self.change.follow(poll).await
    }
}

impl ConfigArgs {
    fn change(self, unset: Vec<String>) -> Result<ConfigChange, ChangeError> {
        let set = self.set.into_iter().map(|(key, value)| (key, Some(value)));
        let settings = set.chain(unset.into_iter().map(|key| (key, None)));
        let mut change = ConfigChange::default();
        (change.min_in_sync, change.metadata) = (self.min_in_sync, self.metadata);
        change.settings = each_once("--set or --unset", settings)?;
        change.spread = self.spread.change()?;
        Ok(change)
    }
}

/// Checked here too, because it becomes part of a URL.
fn topic_name(text: &str) -> Result<String, &'static str> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    match is_plain && text.len() <= 249 && text.contains(|c| c != '.') {
        true => Ok(text.to_owned()),
        false => Err("use 1 to 249 ASCII letters, digits, '.', '_' or '-', and not only dots"),
    }
}

fn setting(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

fn pin(text: &str) -> Result<Pin, &'static str> {
    text.split_once('=')
        .and_then(|(index, nodes)| Some((index.parse().ok()?, ids_in(nodes).ok()?)))
        .ok_or("expected a partition and node ids, as in 0=1,2,3")
}
