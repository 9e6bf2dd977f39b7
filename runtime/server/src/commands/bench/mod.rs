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

pub(super) mod args;
mod cluster;
mod compare;
pub(super) mod error;
mod load;
mod machine;
pub mod probe;
mod report;
mod scenario;
mod servers;
mod target;
mod threads;

use std::time::{Duration, Instant};

use polyraft::Priority;
use polyraft_service::process::output::say;

use self::args::BenchArgs;
use self::error::{BenchError, io};
use self::load::{CallError, Callers, Load};
use self::probe::{processor_time, sync_median};
use self::report::{BenchRow, Cost, Measured};
use self::scenario::Scenario;
use self::target::Target;
use self::threads::ThreadTimes;
use crate::instance::install_metrics;

/// Load before the measured part, so that connections, batches and pages are warm.
const WARM_UP: Duration = Duration::from_secs(1);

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
        return compare::run(args, scenarios, bytes, other).await;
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
    let load = Load::new(scenario, bytes, args.reads, args.keys);
    let bulk = Load::new(scenario, bytes, 0, 1);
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
    threads::lines(&row.threads).iter().for_each(|line| say(line));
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

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::cluster::ClusterArgs;
    use super::machine::BenchMachine;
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
            keys: 1,
            without_read_leases: false,
            cluster: ClusterArgs {
                nodes: 3,
                cores: Some(4),
                delay_ms: 1,
                machine: BenchMachine::Rows,
                hold_version: None,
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
