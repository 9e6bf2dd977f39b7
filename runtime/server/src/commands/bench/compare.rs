//! `polyraft bench --against …`: the same loads on two binaries, or on two clusters of servers, in turn.
//!
//! ```text
//! per scenario and round: this one → the other → the other → this one → …     medians, and their ratio
//! ```
//!
//! A machine's speed changes from one minute to the next, so that two runs tell little and many in turn tell more. Each
//! run is a process of its own. Both binaries get only those arguments that differ from their defaults, so that an
//! earlier version understands them.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use polyraft_service::process::output::say;
use serde::Deserialize;

use super::args::BenchArgs;
use super::cluster::ClusterArgs;
use super::error::{BenchError, io};
use super::scenario::Scenario;

/// What one run wrote, as far as every version writes it.
#[derive(Debug, Clone, Copy, Deserialize)]
struct Measurement {
    ops_per_second: f64,
    p50_us: f64,
    p99_us: f64,
    cpu_us_per_op: Option<f64>,
}

/// Whom a run measures.
#[derive(Debug, Clone)]
struct Side {
    name: &'static str,
    binary: PathBuf,
    endpoints: Vec<String>,
    hold_version: Option<u32>,
}

/// Runs each scenario with both sides, and prints the medians of each and their ratios.
pub(super) async fn run(
    args: &BenchArgs,
    scenarios: &[Scenario],
    bytes: u64,
    other: &Path,
) -> Result<(), BenchError> {
    let binary = std::env::current_exe().map_err(io(Path::new("this binary")))?;
    let hold_version = args.cluster.hold_version;
    let this = Side { name: "this", binary, endpoints: args.endpoints.clone(), hold_version };
    let other = if this.endpoints.is_empty() {
        Side { name: "other", binary: other.to_owned(), endpoints: Vec::new(), hold_version: None }
    } else {
        let endpoints = other.to_string_lossy().split(',').map(str::to_owned).collect();
        Side { name: "other", endpoints, ..this.clone() }
    };
    let sides = [this, other];
    say(&format!(
        "{bytes} B commands, medians of {} runs each, in turn\n\n{}",
        args.rounds,
        header()
    ));
    for scenario in scenarios {
        let mut runs = [Vec::new(), Vec::new()];
        for round in 1..=args.rounds {
            // Neither is always the first.
            let order = if round % 2 == 1 { [0, 1] } else { [1, 0] };
            for at in order {
                let (args, scenario, side) = (args.clone(), scenario.clone(), sides[at].clone());
                let run = move || run_once(&args, &scenario, bytes, &side, round);
                let ran = tokio::task::spawn_blocking(run).await;
                runs[at].push(ran.expect("a run never panics")?);
            }
        }
        let [this, other] = runs.map(|runs| medians(&runs));
        say(&line(&scenario.name, "this", &this));
        say(&line("", "other", &other));
        say(&ratios(&this, &other));
    }
    Ok(())
}

fn run_once(
    args: &BenchArgs,
    scenario: &Scenario,
    bytes: u64,
    side: &Side,
    round: u64,
) -> Result<Measurement, BenchError> {
    let Side { name, binary, endpoints, hold_version } = side;
    let scratch = tempfile::tempdir().map_err(io(&std::env::temp_dir()))?;
    let out = args.out.as_deref().unwrap_or(scratch.path()).join(format!("{name}-{round}"));
    let mut command = Command::new(binary);
    command.arg("bench").args(arguments(args, scenario, bytes)).arg("--out").arg(&out);
    command.args(endpoints.iter().flat_map(|endpoint| ["--endpoint", endpoint]));
    command.args(hold_version.map(|version| format!("--hold-version={version}")));
    let ended = command.output().map_err(io(binary))?;
    if !ended.status.success() {
        let (binary, status) = (binary.to_owned(), ended.status);
        let told = String::from_utf8_lossy(&ended.stderr).trim().to_owned();
        return Err(BenchError::Run { binary, status, told });
    }
    let path = out.join(format!("{}.json", scenario.name));
    let text = fs::read(&path).map_err(io(&path))?;
    serde_json::from_slice(&text).map_err(|error| io(&path)(error.into()))
}

/// The arguments that make a binary run one scenario as this one was asked to.
fn arguments(args: &BenchArgs, scenario: &Scenario, bytes: u64) -> Vec<OsString> {
    let mut list: Vec<OsString> = Vec::new();
    let mut number = |flag: &str, value: u64, default: u64| {
        if value != default {
            list.extend([flag.into(), value.to_string().into()]);
        }
    };
    number("--groups", args.groups.unwrap_or(0), 0);
    number("--in-flight", args.in_flight.unwrap_or(0), 0);
    number("--seconds", args.seconds, 0);
    number("--command-bytes", bytes, 128);
    number("--reads", args.reads, 0);
    number("--keys", args.keys, 1);
    number("--bulk", args.bulk, 0);
    number("--client-threads", args.client_threads, 1);
    let ClusterArgs { nodes, cores, delay_ms, machine, hold_version: _ } = args.cluster;
    number("--nodes", nodes, 3);
    number("--cores", cores.unwrap_or(0), 0);
    number("--delay-ms", delay_ms, 0);
    if machine != Default::default() {
        list.extend(["--machine".into(), format!("{machine:?}").to_lowercase().into()]);
    }
    if args.in_flight.is_none() {
        list.extend(["--scenario".into(), (&scenario.name).into()]);
    }
    if args.without_read_leases {
        list.push("--without-read-leases".into());
    }
    if let Some(dir) = &args.data_dir {
        list.extend(["--data-dir".into(), dir.into()]);
    }
    list
}

fn medians(runs: &[Measurement]) -> Measurement {
    let median = |metric: fn(&Measurement) -> Option<f64>| {
        let mut values: Vec<f64> = runs.iter().filter_map(metric).collect();
        values.sort_by(f64::total_cmp);
        let middle = values.len() / 2;
        Some((values.get(middle)? + values[(values.len() - 1) / 2]) / 2.0)
    };
    let known = |metric| median(metric).expect("there was a run");
    Measurement {
        ops_per_second: known(|run| Some(run.ops_per_second)),
        p50_us: known(|run| Some(run.p50_us)),
        p99_us: known(|run| Some(run.p99_us)),
        cpu_us_per_op: median(|run| run.cpu_us_per_op),
    }
}

fn header() -> String {
    format!(
        "{:<17} {:<6} {:>9} {:>8} {:>8} {:>9}",
        "scenario", "side", "ops/s", "p50 ms", "p99 ms", "CPU/op"
    )
}

fn line(scenario: &str, side: &str, run: &Measurement) -> String {
    let Measurement { ops_per_second, p50_us, p99_us, cpu_us_per_op } = run;
    let (p50, p99) = (p50_us / 1e3, p99_us / 1e3);
    let processor = cpu_us_per_op.map_or_else(|| "-".to_owned(), |micros| format!("{micros:.1}µs"));
    format!("{scenario:<17} {side:<6} {ops_per_second:>9.0} {p50:>8.2} {p99:>8.2} {processor:>9}")
}

/// This binary's results as multiples of the other's.
fn ratios(this: &Measurement, other: &Measurement) -> String {
    let processor = this.cpu_us_per_op.zip(other.cpu_us_per_op);
    let processor = processor.map_or_else(|| "-".to_owned(), |(a, b)| format!("{:.2}x", a / b));
    format!(
        "{:<17} {:<6} {:>8.2}x {:>7.2}x {:>7.2}x {processor:>9}",
        "",
        "ratio",
        this.ops_per_second / other.ops_per_second,
        this.p50_us / other.p50_us,
        this.p99_us / other.p99_us,
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use clap::Parser;

    use super::*;
    use crate::commands::{Cli, Command};

    fn args(line: &str) -> BenchArgs {
        let words = std::iter::once("polyraft").chain(line.split_whitespace());
        let Command::Bench(args) = Cli::try_parse_from(words).unwrap().command else {
            panic!("{line} is not a benchmark")
        };
        args
    }

    #[test]
    fn an_earlier_version_gets_only_what_differs_from_the_defaults() {
        let asked = args("bench --groups 4 --in-flight 64 --against old --rounds 3");
        let list = arguments(&asked, &Scenario::custom(4, 64), 128);
        assert_eq!(list, ["--groups", "4", "--in-flight", "64", "--seconds", "5"]);
        let asked = args("bench --scenario groups-100 --reads 50 --against old");
        let scenario = Scenario::all().into_iter().find(|s| s.name == "groups-100").unwrap();
        let list = arguments(&asked, &scenario, 1024);
        assert_eq!(
            list,
            [
                "--seconds",
                "5",
                "--command-bytes",
                "1024",
                "--reads",
                "50",
                "--scenario",
                "groups-100"
            ]
        );
    }

    /// Goal: results come from the binary that ran, and a failure names it. Method: scripts in place of binaries.
    #[test]
    fn a_run_is_read_or_told() {
        let dir = tempfile::tempdir().unwrap();
        let script = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, format!("#!/bin/sh\n{text}\n")).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
            path
        };
        let asked = args("bench --groups 4 --in-flight 64 --against old");
        let scenario = Scenario::custom(4, 64);
        let row = r#"{"ops_per_second":10.5,"p50_us":3,"p99_us":9,"cpu_us_per_op":1.5,"new":0}"#;
        let writes = format!(
            "while [ \"$1\" != --out ]; do shift; done; mkdir -p $2; echo '{row}' >$2/custom-4x64.json"
        );
        let side =
            |binary| Side { name: "this", binary, endpoints: Vec::new(), hold_version: None };
        let run = run_once(&asked, &scenario, 128, &side(script("good", &writes)), 1).unwrap();
        assert_eq!((run.ops_per_second, run.p99_us), (10.5, 9.0));
        let bad = side(script("bad", "echo no disk >&2; exit 3"));
        let failed = run_once(&asked, &scenario, 128, &bad, 1);
        let told = failed.unwrap_err().to_string();
        assert!(told.contains("bad") && told.contains("no disk"), "{told}");
        let held = Side { hold_version: Some(10), ..side(script("held", "echo $@ >&2; exit 3")) };
        let told = run_once(&asked, &scenario, 128, &held, 1).unwrap_err().to_string();
        assert!(told.contains("--hold-version=10"), "{told}");
    }

    #[test]
    fn medians_lie_in_the_middle() {
        let run = |ops_per_second: f64| Measurement {
            ops_per_second,
            p50_us: 2.0,
            p99_us: 4.0,
            cpu_us_per_op: Some(1.0),
        };
        assert_eq!(medians(&[run(9.0), run(1.0), run(2.0)]).ops_per_second, 2.0);
        assert_eq!(medians(&[run(9.0), run(1.0), run(2.0), run(4.0)]).ops_per_second, 3.0);
        let (this, other) = (run(3.0), run(2.0));
        assert!(ratios(&this, &other).contains(" 1.50x"));
        assert_eq!(header().chars().count(), line("a", "this", &this).chars().count());
    }
}
