//! Runs performance checks: `perf list`, `perf CHECK…|all [--seconds N] [--out FILE]`.
//!
//! Prints a table per check and exits with failure if a check does not pass. A sync probe before and
//! after says what the disk was like meanwhile.

use std::io;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use polyraft_server::commands::bench_probe::sync_median;
use polyraft_tests::perf::meters::Meters;
use polyraft_tests::perf::probe::stolen;
use polyraft_tests::perf::report::Report;
use polyraft_tests::perf::{CHECKS, Check, Plan};
use serde_json::{Value, json};

/// The server's. With glibc's, a shard waits 100 ms and more for the allocator after a million callers have ended.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "perf list | perf CHECK...|all [--seconds N] [--out FILE]";
const SECONDS_DEFAULT: u64 = 10;

struct Arguments {
    checks: Vec<&'static Check>,
    seconds: u64,
    out: Option<String>,
}

fn arguments() -> Result<Arguments, String> {
    let mut parsed = Arguments { checks: Vec::new(), seconds: SECONDS_DEFAULT, out: None };
    let mut given = std::env::args().skip(1);
    while let Some(argument) = given.next() {
        let mut value = || given.next().ok_or(format!("{argument} needs a value"));
        match argument.as_str() {
            "--seconds" => {
                let text = value()?;
                parsed.seconds = text.parse().map_err(|_| format!("{text} is no number"))?;
            }
            "--out" => parsed.out = Some(value()?),
            "all" => parsed.checks = CHECKS.iter().collect(),
            id => {
                let check = CHECKS.iter().find(|check| check.id == id);
                parsed.checks.push(check.ok_or(format!("{id} is no check; try `perf list`"))?);
            }
        }
    }
    if parsed.checks.is_empty() { Err(USAGE.to_owned()) } else { Ok(parsed) }
}

fn main() -> ExitCode {
    // Before any node starts: nodes look their recorders up once.
    Meters::get();
    if std::env::args().nth(1).as_deref() == Some("list") {
        CHECKS.iter().for_each(|check| println!("{:<6} {}", check.id, check.asked));
        return ExitCode::SUCCESS;
    }
    let outcome = arguments().and_then(|given| measure_all(&given).map_err(|e| e.to_string()));
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

fn measure_all(given: &Arguments) -> io::Result<bool> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("perf-load")
        .enable_all()
        .build()?;
    let (mut measured, mut passes) = (Vec::new(), true);
    for check in &given.checks {
        println!("{} {}", check.id, check.asked);
        let dir = tempfile::tempdir()?;
        let (before, began, stolen_before) = (sync_median(dir.path())?, Instant::now(), stolen());
        let plan = Plan { time: Duration::from_secs(given.seconds) };
        let report = runtime.block_on((check.run)(plan));
        let stolen = stolen().saturating_sub(stolen_before);
        let sync = [before, sync_median(dir.path())?];
        report.print();
        println!("  sync before {:?}, after {:?}; taken by the host {stolen:?}", sync[0], sync[1]);
        let verdict = if report.passes() { "PASS" } else { "FAIL" };
        println!("{} {verdict} after {:.0} s\n", check.id, began.elapsed().as_secs_f64());
        passes &= report.passes();
        measured.push(json_of(check, given.seconds, &report, (sync, stolen)));
    }
    if let Some(out) = &given.out {
        std::fs::write(out, serde_json::to_vec(&measured).expect("it is JSON"))?;
    }
    Ok(passes)
}

fn json_of(
    check: &Check,
    seconds: u64,
    report: &Report,
    (sync, stolen): ([Duration; 2], Duration),
) -> Value {
    let mut value = report.json();
    value["row"] = json!(check.id);
    value["asked"] = json!(check.asked);
    value["seconds"] = json!(seconds);
    value["sync_us"] = json!(sync.map(|sync| sync.as_micros() as u64));
    value["stolen_ms"] = json!(stolen.as_millis() as u64);
    value
}
