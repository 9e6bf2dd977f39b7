//! The subcommands that share one variant of [`super::Command`], which is exhaustive and so cannot gain any.

use clap::Subcommand;

use super::{CommandError, balance, cluster, topic};

/// Subcommands for a running cluster.
#[derive(Debug, Subcommand)]
pub enum ClusterCommands {
    /// Show and change the nodes of a running cluster.
    Cluster(cluster::ClusterArgs),
    /// Show, create, change and delete topics: sets of partitions that the cluster places.
    Topic(Box<topic::TopicArgs>),
    /// Show each node's replicas and leaders and the moves under way, or control the balancer.
    Balance(balance::BalanceArgs),
}

pub(super) async fn run(command: ClusterCommands) -> Result<(), CommandError> {
    match command {
        ClusterCommands::Cluster(args) => cluster::run(args).await,
        ClusterCommands::Topic(args) => topic::run(*args).await,
        ClusterCommands::Balance(args) => balance::run(args).await,
    }
}
