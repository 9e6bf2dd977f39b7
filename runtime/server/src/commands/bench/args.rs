//! The arguments of `polyraft bench`.

use std::path::PathBuf;

use clap::Args;

use super::cluster::ClusterArgs;

/// Arguments of `polyraft bench`.
#[derive(Debug, Clone, Args)]
#[command(group = clap::ArgGroup::new("target").args(["groups", "endpoints"]))]
pub struct BenchArgs {
    /// Run only this scenario; may be repeated. Default: all of them.
    #[arg(long = "scenario", value_name = "NAME", conflicts_with_all = ["target", "in_flight"])]
    pub(super) scenarios: Vec<String>,
    /// Run a load of your own instead of the scenarios: this many groups.
    #[arg(long, requires = "in_flight", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub(super) groups: Option<u64>,
    /// Calls in flight over all groups or servers together, with --groups or --endpoint; they are dealt out in turn.
    #[arg(long, requires = "target", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(super) in_flight: Option<u64>,
    /// Instead of three nodes in this process: the URL of a server of etcd's API that runs already, etcd's or polyraft's; may
    /// be repeated. Each caller puts keys of its own, which are deleted unless the run is interrupted.
    #[arg(long = "endpoint", value_name = "URL", requires = "in_flight")]
    pub(super) endpoints: Vec<String>,
    /// Additional callers, which propose at low priority. The other callers then have high priority.
    #[arg(long, default_value_t = 0, conflicts_with = "endpoints", value_parser = clap::value_parser!(u64).range(0..=1_000_000))]
    pub(super) bulk: u64,
    /// Seconds that are measured, after one of warm-up.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub(super) seconds: u64,
    /// Bytes of one command. Several sizes, separated by commas, are measured one after the other; each has a directory of
    /// its own in --out.
    #[arg(long, default_value = "128", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..=4 << 20))]
    pub(super) command_bytes: Vec<u64>,
    /// Percentage of calls that are linearizable reads.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=100))]
    pub(super) reads: u64,
    /// With --endpoint: keys of each caller, which it takes in a scattered order.
    #[arg(long, default_value_t = 1, requires = "endpoints", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(super) keys: u64,
    /// Confirm every read with a quorum, as `read_leases = false` does.
    #[arg(long)]
    pub(super) without_read_leases: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    /// Threads of the callers.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=256))]
    pub(super) client_threads: u64,
    /// Where the nodes keep their data while a scenario runs: the disk that is measured. Default: a
    /// temporary directory.
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// Where to write each scenario's figures and histogram.
    #[arg(long, value_name = "DIR")]
    pub(super) out: Option<PathBuf>,
    /// Another polyraft binary: runs each load with this one and with that one in turn, and compares them. With --endpoint:
    /// the URLs of other servers, separated by commas.
    #[arg(long, value_name = "BINARY|URL")]
    pub(super) against: Option<PathBuf>,
    /// Runs of each side, with --against.
    #[arg(long, default_value_t = 5, requires = "against", value_parser = clap::value_parser!(u64).range(1..=1_000))]
    pub(super) rounds: u64,
}
