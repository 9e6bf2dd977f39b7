//! `polyraft bench`: how fast do three nodes take proposals through the embedding API?
//!
//! ```text
//! per scenario: sync probe → fresh cluster → callers: warm-up, measured seconds → sync probe → row
//! ```
//!
//! By default three nodes in this process, mTLS between them, every commit synced, a state machine that does
//! nothing. Callers run on a runtime of their own; their processor time is part of `CPU/op`. What a
//! sync costs differs between machines, and on some from one minute to the next: read each row
//! beside its own probes. With `--endpoint` the same callers use servers that run already.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use polyraft::certificates::CertificateError;
use polyraft::{ConfigErrors, Priority, ProposeError, ReadError, StartError};
use polyraft_service::process::output::say;

use super::bench_cluster::ClusterArgs;
use super::bench_load::{CallError, Callers, Load};
use super::bench_probe::{processor_time, sync_median};
use super::bench_report::{BenchRow, Cost, Measured};
use super::bench_scenario::Scenario;
use super::bench_target::Target;
use super::bench_threads::ThreadTimes;
use super::{bench_compare, bench_threads};
use crate::instance::{InstanceError, install_metrics};

/// Load before the measured part, so that connections, batches and pages are warm.
const WARM_UP: Duration = Duration::from_secs(1);

/// Arguments of `polyraft bench`.
#[derive(Debug, Clone, Args)]
#[command(group = clap::ArgGroup::new("target").args(["groups", "endpoints"]))]
pub struct BenchArgs {
    /// Run only this scenario; may be repeated. Default: all of them.
    #[arg(long = "scenario", value_name = "NAME", conflicts_with_all = ["target", "in_flight"])]
    scenarios: Vec<String>,
    /// Run a load of your own instead of the scenarios: this many groups.
    #[arg(long, requires = "in_flight", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub(super) groups: Option<u64>,
    /// Calls in flight over all groups or servers together, with --groups or --endpoint; they are dealt out in turn.
    #[arg(long, requires = "target", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(super) in_flight: Option<u64>,
    /// Instead of three nodes in this process: the URL of a server of etcd's API that runs already, etcd's or polyraft's; may
    /// be repeated. Each caller puts a key of its own, which is deleted unless the run is interrupted.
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
    command_bytes: Vec<u64>,
    /// Percentage of calls that are linearizable reads.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=100))]
    pub(super) reads: u64,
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
    against: Option<PathBuf>,
    /// Runs of each side, with --against.
    #[arg(long, default_value_t = 5, requires = "against", value_parser = clap::value_parser!(u64).range(1..=1_000))]
    pub(super) rounds: u64,
}

/// Why a benchmark has no results.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BenchError {
    /// No scenario has this name.
    #[error("no scenario is called {name:?}; there are {known}")]
    Scenario {
        /// The name.
        name: String,
        /// The names that exist.
        known: String,
    },
    /// A directory, a file or the callers' threads could not be had.
    #[error("cannot use {path}")]
    Io {
        /// The path.
        path: PathBuf,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// A server cannot be used.
    #[error("cannot use {address}, which must be the http:// URL of a server that runs")]
    Server {
        /// Its address.
        address: String,
        /// Why there is no connection.
        #[source]
        source: Option<tonic::transport::Error>,
    },
    /// The keys of the callers are still there.
    #[error("cannot delete the keys polyraft-bench/…: {}", .0.message())]
    CleanUp(tonic::Status),
    /// No port is free.
    #[error("cannot find a free port")]
    Port(#[source] std::io::Error),
    /// The callers' runtime did not start.
    #[error("cannot start the callers' threads")]
    Threads(#[source] std::io::Error),
    /// The process's time cannot be read.
    #[error("cannot read the process's processor time")]
    ProcessorTime(#[source] std::io::Error),
    /// Certificates could not be made.
    #[error(transparent)]
    Certificates(#[from] CertificateError),
    /// The metrics recorder could not be installed.
    #[error(transparent)]
    Metrics(#[from] InstanceError),
    /// The nodes' configuration is refused.
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    /// A node did not start.
    #[error("a node did not start")]
    Start(#[from] StartError),
    /// The links cannot be delayed.
    #[error(transparent)]
    Delay(#[from] polyraft::chaos::ChaosError),
    /// Some groups have no leader.
    #[error("{led} of {groups} groups have leaders after 30 s")]
    NoLeaders {
        /// Groups that have one.
        led: u64,
        /// All groups.
        groups: u64,
    },
    /// A run of one of the compared binaries failed.
    #[error("{}: {status}: {told}", binary.display())]
    Run {
        /// The binary.
        binary: PathBuf,
        /// How it ended.
        status: std::process::ExitStatus,
        /// What it said.
        told: String,
    },
    /// Not one call succeeded, and a read was the last.
    #[error("{scenario}: no call succeeded")]
    NothingRead {
        /// The scenario.
        scenario: String,
        /// What the read said.
        #[source]
        source: ReadError,
    },
    /// Not one call succeeded, and the servers said why.
    #[error("{scenario}: no call succeeded: {}", status.message())]
    NothingServed {
        /// The scenario.
        scenario: String,
        /// What a server said.
        status: tonic::Status,
    },
    /// Not one call succeeded.
    #[error("{scenario}: no call succeeded")]
    Nothing {
        /// The scenario.
        scenario: String,
        /// What a call said, if one said anything.
        #[source]
        source: Option<ProposeError>,
    },
}

pub(super) async fn run(args: BenchArgs) -> Result<(), BenchError> {
    let scenarios = chosen(&args)?;
    if let Some(out) = &args.out {
        std::fs::create_dir_all(out).map_err(io(out))?;
    }
    if args.against.is_none() {
        // Every server has a recorder; without one the results would leave its cost out.
        install_metrics()?;
    }
    for (bytes, args) in each_size(&args) {
        run_size(&args, &scenarios, bytes).await?;
    }
    Ok(())
}

/// The sizes of commands, each with its own directory for the results if there are several.
fn each_size(args: &BenchArgs) -> impl Iterator<Item = (u64, BenchArgs)> {
    args.command_bytes.iter().map(|bytes| {
        let mut args = args.clone();
        if let (true, Some(out)) = (args.command_bytes.len() > 1, &mut args.out) {
            out.push(format!("{bytes}-bytes"));
        }
        (*bytes, args)
    })
}

/// Measures commands of one size.
async fn run_size(args: &BenchArgs, scenarios: &[Scenario], bytes: u64) -> Result<(), BenchError> {
    if let Some(other) = &args.against {
        return bench_compare::run(args, scenarios, bytes, other).await;
    }
    let callers = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(args.client_threads as usize)
        .thread_name("bench-callers")
        .enable_all()
        .build()
        .map_err(BenchError::Threads)?;
    let nodes = match args.endpoints.is_empty() {
        true => &format!("{}, mTLS, every commit synced", args.cluster),
        false => "puts to servers that run already",
    };
    say(&format!(
        "polyraft bench: {nodes}, {bytes} B commands, {} s each\n\
         in flight: over all groups; latency: of a call; CPU/op: callers included\n\n{}",
        args.seconds,
        BenchRow::header()
    ));
    let mut outcome = Ok(());
    for scenario in scenarios {
        outcome = run_one(args, scenario, bytes, callers.handle()).await;
        if outcome.is_err() {
            break;
        }
    }
    // A runtime must not be waited for within another.
    callers.shutdown_background();
    outcome
}

fn chosen(args: &BenchArgs) -> Result<Vec<Scenario>, BenchError> {
    if let (false, Some(in_flight)) = (args.endpoints.is_empty(), args.in_flight) {
        return Ok(vec![Scenario::of_servers(in_flight)]);
    }
    if let (Some(groups), Some(in_flight)) = (args.groups, args.in_flight) {
        return Ok(vec![Scenario::custom(groups, in_flight)]);
    }
    let all = Scenario::all();
    if args.scenarios.is_empty() {
        return Ok(all);
    }
    let named = |name: &String| {
        all.iter().find(|scenario| scenario.name == *name).cloned().ok_or_else(|| {
            let known: Vec<_> = all.iter().map(|scenario| scenario.name.as_str()).collect();
            BenchError::Scenario { name: name.clone(), known: known.join(", ") }
        })
    };
    args.scenarios.iter().map(named).collect()
}

/// Runs one scenario on a cluster of its own, and prints and keeps its results.
async fn run_one(
    args: &BenchArgs,
    scenario: &Scenario,
    bytes: u64,
    callers: &tokio::runtime::Handle,
) -> Result<(), BenchError> {
    let parent = args.data_dir.clone().unwrap_or_else(std::env::temp_dir);
    std::fs::create_dir_all(&parent).map_err(io(&parent))?;
    let dir = tempfile::Builder::new()
        .prefix("polyraft-bench-")
        .tempdir_in(&parent)
        .map_err(io(&parent))?;
    let sync_before = sync_median(dir.path()).map_err(io(dir.path()))?;
    let target = Target::start(args, scenario, dir.path()).await?;
    let bytes = usize::try_from(bytes).expect("the argument's range fits");
    let load = Load::new(scenario, bytes, args.reads);
    let bulk = Load::new(scenario, bytes, 0);
    let priority = if args.bulk > 0 { Priority::High } else { Priority::Normal };
    let mut load = load.start(callers, &target.callees(priority), scenario.in_flight);
    let mut bulk = bulk.start(callers, &target.callees(Priority::Low), args.bulk);
    let measured = measure(&target, [&load, &bulk], Duration::from_secs(args.seconds)).await;
    let error = finish(scenario, &mut load).await;
    bulk.finish().await;
    target.stop().await?;
    let (mut measured, error) = (measured?, error?);
    if let Some(cost) = &mut measured.cost {
        cost.sync = [sync_before, sync_median(dir.path()).map_err(io(dir.path()))?];
    }
    let latencies = load.latencies();
    let row = BenchRow::new(scenario, bytes, &latencies, &measured);
    say(&format!("{}   {}", row.line(), row.question));
    bench_threads::lines(&row.threads).iter().for_each(|line| say(line));
    if args.bulk > 0 {
        let (calls, p99) = (bulk.latencies(), bulk.latencies().value_at_quantile(0.99));
        let rate = calls.len() as f64 / measured.took.as_secs_f64();
        let p99 = p99 as f64 / 1e3;
        say(&format!("{:<17} {rate:.0} ops/s of low priority, p99 {p99:.2} ms", "beside"));
    }
    if let Some(error) = error {
        say(&format!("{:<17} a call failed: {error}", ""));
    }
    match &args.out {
        Some(out) => row.save(out, &latencies).map_err(io(out)),
        None => Ok(()),
    }
}

/// Ends a load; returns the error of a call, if any failed.
///
/// # Errors
/// Every call has failed.
async fn finish(scenario: &Scenario, load: &mut Callers) -> Result<Option<CallError>, BenchError> {
    let error = load.finish().await.into_iter().flatten().next_back();
    if load.succeeded() > 0 {
        return Ok(error);
    }
    let scenario = scenario.name.clone();
    Err(match error {
        Some(CallError::Read(source)) => BenchError::NothingRead { scenario, source },
        Some(CallError::Propose(error)) => BenchError::Nothing { scenario, source: Some(error) },
        Some(CallError::Server(status)) => BenchError::NothingServed { scenario, status },
        None => BenchError::Nothing { scenario, source: None },
    })
}

/// Warms up, then measures for `duration`.
async fn measure(
    target: &Target,
    loads: [&Callers; 2],
    duration: Duration,
) -> Result<Measured, BenchError> {
    tokio::time::sleep(WARM_UP).await;
    let (before, began) = (target.progress(), Instant::now());
    let processor_before = processor_time().map_err(BenchError::ProcessorTime)?;
    let threads_before = ThreadTimes::read();
    loads.iter().for_each(|load| load.measure(true));
    tokio::time::sleep(duration).await;
    loads.iter().for_each(|load| load.measure(false));
    let took = began.elapsed();
    let processor = processor_time().map_err(BenchError::ProcessorTime)?;
    let cost = before.zip(target.progress()).map(|(before, after)| Cost {
        processor: processor.saturating_sub(processor_before),
        threads: ThreadTimes::read().since(&threads_before),
        progress: [before, after],
        sync: [Duration::ZERO; 2],
    });
    Ok(Measured { took, failed_calls: loads[0].failed(), cost })
}

pub(super) fn io(path: &Path) -> impl Fn(std::io::Error) -> BenchError {
    move |source| BenchError::Io { path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::{Cli, Command};

    fn args(line: &str) -> Result<BenchArgs, String> {
        let words = std::iter::once("polyraft").chain(line.split_whitespace());
        let cli = Cli::try_parse_from(words).map_err(|error| error.to_string())?;
        let Command::Bench(args) = cli.command else { panic!("{line} is not a benchmark") };
        Ok(args)
    }

    fn scenarios(line: &str) -> Result<Vec<String>, String> {
        let chosen = chosen(&args(line)?).map_err(|error| error.to_string())?;
        Ok(chosen.into_iter().map(|scenario| scenario.name).collect())
    }

    #[test]
    fn scenarios_are_chosen_by_name_or_made_from_numbers() {
        assert_eq!(scenarios("bench").unwrap().len(), Scenario::all().len());
        assert_eq!(scenarios("bench --scenario groups-100").unwrap(), ["groups-100"]);
        assert_eq!(scenarios("bench --groups 4 --in-flight 64").unwrap(), ["custom-4x64"]);
        assert!(scenarios("bench --groups 4").is_err());
        let servers = scenarios("bench --endpoint http://a:1 --endpoint http://b:1 --in-flight 64");
        assert_eq!(servers.unwrap(), ["servers-64"]);
        assert!(scenarios("bench --endpoint http://a:1 --groups 1 --in-flight 64").is_err());
        let error = scenarios("bench --scenario fast").unwrap_err();
        assert!(error.contains("throughput") && error.contains("fast"), "{error}");
    }

    #[test]
    fn several_sizes_have_directories_of_their_own() {
        let sizes = |line: &str| {
            let sizes: Vec<_> =
                each_size(&args(line).unwrap()).map(|(size, args)| (size, args.out)).collect();
            sizes
        };
        assert_eq!(sizes("bench --out a"), [(128, Some("a".into()))]);
        let two = [(16, Some("a/16-bytes".into())), (4096, Some("a/4096-bytes".into()))];
        assert_eq!(sizes("bench --out a --command-bytes 16,4096"), two);
    }

    /// Goal: the whole path works. Method: one small scenario in a directory of its own, whose
    /// results must be in the files and whose data must be gone.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_scenario_runs_and_cleans_up() {
        let (data, out) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let args = BenchArgs {
            scenarios: Vec::new(),
            groups: Some(2),
            in_flight: Some(8),
            endpoints: Vec::new(),
            bulk: 2,
            seconds: 1,
            command_bytes: vec![128],
            reads: 50,
            without_read_leases: false,
            cluster: ClusterArgs {
                nodes: 3,
                cores: Some(4),
                delay_ms: 1,
                machine: super::super::bench_machine::BenchMachine::Rows,
            },
            client_threads: 1,
            data_dir: Some(data.path().to_owned()),
            out: Some(out.path().to_owned()),
            against: None,
            rounds: 5,
        };
        let scenario = Scenario::custom(2, 8);
        run_one(&args, &scenario, 128, &tokio::runtime::Handle::current()).await.unwrap();
        let text = std::fs::read(out.path().join("custom-2x8.json")).unwrap();
        let row: serde_json::Value = serde_json::from_slice(&text).unwrap();
        assert!(row["ops"].as_u64().unwrap() > 0, "{row}");
        assert_eq!(row["failed_calls"], 0, "{row}");
        assert!(out.path().join("custom-2x8.hdr").exists());
        assert_eq!(std::fs::read_dir(data.path()).unwrap().count(), 0);
    }
}
