//! The subcommands that share one variant of [`super::Command`], which is exhaustive and so cannot gain any.

use clap::Subcommand;

use super::backup::{self, inspect};
use super::cluster;
use super::error::CommandError;
use super::init;
use super::topics::{balance, kafka, topic};

/// Subcommands for a cluster and its data.
#[derive(Debug, Subcommand)]
pub enum ClusterCommands {
    /// Write the files of a secure cluster: a folder for each node, and one for its operator.
    Init(init::InitArgs),
    /// Show and change the nodes of a running cluster; back it up, restore, recover and compare it.
    Cluster(cluster::ClusterArgs),
    /// Show, create, change and delete topics: sets of partitions that the cluster places.
    Topic(Box<topic::TopicArgs>),
    /// Show and change who may use Kafka's protocol.
    Kafka(kafka::KafkaArgs),
    /// Show each node's replicas and leaders and the moves under way, or control the balancer.
    Balance(balance::BalanceArgs),
    /// Show what a stopped node has stored: groups, terms, logs, sizes, damage and single entries.
    Inspect(inspect::InspectArgs),
    /// Check a backup, without a cluster. `cluster backup` takes one.
    Backup(backup::BackupArgs),
}

pub(super) async fn run(command: ClusterCommands) -> Result<(), CommandError> {
    match command {
        ClusterCommands::Init(args) => init::run(args),
        ClusterCommands::Cluster(args) => cluster::run(args).await,
        ClusterCommands::Topic(args) => topic::run(*args).await,
        ClusterCommands::Kafka(args) => kafka::run(args).await,
        ClusterCommands::Balance(args) => balance::run(args).await,
        ClusterCommands::Inspect(args) => inspect::run(&args),
        ClusterCommands::Backup(args) => backup::run(args),
    }
}
