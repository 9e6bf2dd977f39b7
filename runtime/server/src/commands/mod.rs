//! The command line.

mod backup;
mod bench;
mod chaos;
mod client;
mod cluster;
mod cluster_commands;
mod dev_data;
mod error;
mod goals;
mod man;
mod serve;
mod topics;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
pub use polyraft_service::process::entry::LogFormat;

use self::cluster::{groups, keyspace, status};
use self::serve::{certs, dev, node};

pub use self::bench::probe as bench_probe;
pub use self::error::CommandError;

/// Thousands of etcd v3 keyspaces and Kafka partitions on one small cluster.
#[derive(Debug, Parser)]
#[command(name = "polyraft", version = env!("VERSION_AND_COMMIT"))]
pub struct Cli {
    /// How to write the log, which goes to the standard error stream.
    #[arg(long, global = true, value_enum, default_value_t)]
    pub log_format: LogFormat,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a whole cluster in this process, for development.
    Dev(dev::DevArgs),
    /// Run one node of a cluster.
    Node(node::NodeArgs),
    /// Make a cluster's certificates.
    Certs(certs::CertsArgs),
    /// Measure the embedding API: how fast do three nodes take proposals on this machine?
    Bench(bench::args::BenchArgs),
    /// Put a cluster under load and faults, and check its guarantees.
    Chaos(chaos::ChaosArgs),
    /// Show a node and its groups.
    Status(status::StatusArgs),
    /// `cluster`, `topic`, `kafka`, `balance`, `inspect` and `backup`.
    #[command(flatten)]
    Cluster(cluster_commands::ClusterCommands),
    /// Show, create, move, import and remove keyspaces of a running cluster.
    Keyspace(keyspace::KeyspaceArgs),
    /// Show a node's top groups: the busiest, or the most behind.
    Groups(groups::GroupsArgs),
    /// Print a shell completion script.
    Completions(man::CompletionsArgs),
    /// Print this program's page for `man`.
    Man(man::ManArgs),
}

impl Cli {
    /// Runs the command to its end; returns what the process is to end with.
    ///
    /// # Errors
    /// Whatever made it fail.
    pub async fn run(self) -> Result<ExitCode, CommandError> {
        if matches!(self.command, Command::Dev(_) | Command::Node(_)) {
            polyraft_service::process::huge_pages::disable();
        }
        match self.command {
            Command::Dev(args) => dev::run(args).await?,
            Command::Node(args) => node::run(args).await?,
            Command::Certs(args) => certs::run(args)?,
            Command::Bench(args) => bench::run(args).await?,
            Command::Chaos(args) => return chaos::run(args).await,
            Command::Status(args) => status::run(args).await?,
            Command::Cluster(args) => cluster_commands::run(args).await?,
            Command::Keyspace(args) => keyspace::run(args).await?,
            Command::Groups(args) => groups::run(args).await?,
            Command::Completions(args) => man::completions(Self::command(), args)?,
            Command::Man(args) => man::man(Self::command(), args)?,
        }
        Ok(ExitCode::SUCCESS)
    }

    /// The log level of a command when `RUST_LOG` says nothing.
    pub fn default_log_level(&self) -> &'static str {
        match self.command {
            Command::Node(_) => "info",
            _ => "warn",
        }
    }
}
