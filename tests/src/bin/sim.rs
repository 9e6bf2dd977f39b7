//! Runs seeds of the simulator, and the negative controls.
//!
//! ```text
//! sim --seed N [--count M] [--jobs J] [--trace] [--workload core|faults|bootstrap|snapshots|members|careless|topics|
//!     sessions|disasters|comparisons|files|damage|lasting|absence|waits|kafka|compaction|transactions|etcd|backups]
//! sim --controls [--jobs J] [--workload … [--variant NAME]]
//! sim scale [--nodes N] [--partitions A,B,…] [--voters V]
//! ```
//!
//! With `--trace`, whole nodes also log what `RUST_LOG` asks for.

use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use polyraft_tests::sim::core::{self, Counts, TICK, controls};
use polyraft_tests::sim::host::Sabotage;
use polyraft_tests::sim::nodes::{self, Run, Workload};
use polyraft_tests::sim::scale::Scale;

/// The server's: simulated nodes allocate as often as real ones.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// What the command line asks for.
struct Arguments {
    seed: u64,
    count: u64,
    jobs: u64,
    is_traced: bool,
    has_controls: bool,
    /// A part of the names of the broken variants to run.
    variant: String,
    /// `None` simulates the core.
    workload: Option<Workload>,
}

fn parse(mut words: impl Iterator<Item = String>) -> Result<Arguments, String> {
    let mut parsed = Arguments {
        seed: 1,
        count: 1,
        jobs: 1,
        is_traced: false,
        has_controls: false,
        variant: String::new(),
        workload: None,
    };
    while let Some(word) = words.next() {
        let mut number = || {
            let value = words.next().and_then(|value| value.parse().ok());
            value.filter(|value| *value > 0).ok_or(format!("{word} takes a number above 0"))
        };
        match word.as_str() {
            "--seed" => parsed.seed = number()?,
            "--count" => parsed.count = number()?,
            "--jobs" => parsed.jobs = number()?,
            "--trace" => parsed.is_traced = true,
            "--controls" => parsed.has_controls = true,
            "--variant" => parsed.variant = words.next().unwrap_or_default(),
            "--workload" | "--depth" => {
                parsed.workload = workload(&words.next().unwrap_or_default())?
            }
            _ => return Err(format!("{word} is not an option")),
        }
    }
    Ok(parsed)
}

fn workload(name: &str) -> Result<Option<Workload>, String> {
    let known = Workload::ALL.into_iter().find(|workload| workload.name() == name);
    let names = Workload::ALL.map(Workload::name).join(", ");
    match name {
        "core" => Ok(None),
        "nodes" => Ok(Some(Workload::Faults)),
        _ => known.map(Some).ok_or(format!("no workload {name:?}; there are core, {names}")),
    }
}

/// Calls `work` for every number below `end`, on `jobs` threads.
fn spread(jobs: u64, end: u64, work: impl Fn(u64) + Sync) {
    let next = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some(at) =
                    Some(next.fetch_add(1, Ordering::Relaxed)).filter(|at| *at < end)
                {
                    work(at);
                }
            });
        }
    });
}

fn run_seeds(arguments: &Arguments) -> ExitCode {
    let results = Mutex::new((Counts::default(), 0));
    let start = Instant::now();
    spread(arguments.jobs, arguments.count, |at| {
        let report = core::run(arguments.seed + at, None, arguments.is_traced);
        let mut results = results.lock().expect("no thread panics while it counts");
        results.0.add(&report.counts);
        if let Some(failure) = report.failure {
            results.1 += 1;
            println!("seed {} fails: {failure}", report.seed);
            println!("  {}", core::rerun(report.seed));
        }
    });
    let (totals, failures) = results.into_inner().expect("no thread panics while it counts");
    summarize(arguments, &totals, failures, start.elapsed());
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn summarize(arguments: &Arguments, totals: &Counts, failures: u64, took: Duration) {
    let Arguments { seed, count, jobs, .. } = arguments;
    let counts: Vec<_> = totals.all().iter().map(|(name, n)| format!("{name} {n}")).collect();
    println!("{count} seeds from {seed}, {failures} failed, in {:.1} s", took.as_secs_f64());
    println!("{}", counts.join(", "));
    let hours = TICK.as_secs_f64() * totals.ticks as f64 / 3_600.0;
    let core_minutes = took.as_secs_f64() / 60.0 * *jobs as f64;
    println!(
        "{hours:.1} simulated hours at {} ms per tick: {:.1} per minute and core",
        TICK.as_millis(),
        hours / core_minutes
    );
}

fn run_nodes(arguments: &Arguments, workload: Workload) -> ExitCode {
    let results = Mutex::new((nodes::Counts::default(), 0));
    let start = Instant::now();
    spread(arguments.jobs, arguments.count, |at| {
        let seed = arguments.seed + at;
        let run = Run { is_traced: arguments.is_traced, ..Run::new(workload, seed) };
        let nodes::Report { counts, failure, .. } = run.play();
        let mut results = results.lock().expect("no thread panics while it counts");
        results.0.add_all(&counts);
        if let Some(failure) = failure {
            results.1 += 1;
            println!("seed {seed} fails: {failure}");
            println!("  {}", run.command());
        }
    });
    let (totals, failures) = results.into_inner().expect("no thread panics while it counts");
    let Arguments { seed, count, .. } = arguments;
    println!(
        "{count} seeds from {seed}, {failures} failed, in {:.1} s",
        start.elapsed().as_secs_f64()
    );
    println!("{:?}", totals.0);
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_node_controls(Arguments { jobs, variant, .. }: &Arguments, workload: Workload) -> ExitCode {
    let (mut all, missed) = (nodes::Sabotage::of(workload).to_vec(), AtomicU64::new(0));
    all.retain(|it| format!("{it:?}").contains(variant));
    if all.is_empty() {
        println!("{} has no variant {variant:?}", workload.name());
        return ExitCode::FAILURE;
    }
    spread(*jobs, all.len() as u64, |at| {
        let sabotage = all[at as usize];
        match sabotage.catch(workload) {
            Ok((seed, why)) => {
                println!("{sabotage:?}: seed {seed}: {:.200}", why.replace('\n', " "))
            }
            Err(why) => {
                println!("{sabotage:?} FAILS: {why}");
                missed.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    if missed.into_inner() == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_controls(jobs: u64) -> ExitCode {
    let detections = Mutex::new(Vec::new());
    spread(jobs, Sabotage::ALL.len() as u64, |at| {
        let detection = controls::detect(Sabotage::ALL[at as usize]);
        detections.lock().expect("no thread panics while it notes").push((at, detection));
    });
    let mut detections = detections.into_inner().expect("no thread panics while it notes");
    detections.sort_by_key(|(at, _)| *at);
    let detections: Vec<_> = detections.into_iter().map(|(_, detection)| detection).collect();
    print!("{}", controls::table(&detections));
    let caught = detections.iter().filter(|detection| detection.seeds.is_some()).count();
    println!("\n{caught} of {} noticed within {} seeds", detections.len(), controls::SEEDS_MAX);
    if caught == detections.len() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_scale(mut words: impl Iterator<Item = String>) -> Result<(), String> {
    let mut scale = Scale { nodes: 100, partitions: vec![1_000, 10_000], voters: 3 };
    while let Some(word) = words.next() {
        let value = words.next().unwrap_or_default();
        let parsed = match word.as_str() {
            "--nodes" => value.parse().map(|it| scale.nodes = it),
            "--voters" => value.parse().map(|it| scale.voters = it),
            "--partitions" => {
                let sizes: Result<_, _> = value.split(',').map(str::parse).collect();
                sizes.map(|it| scale.partitions = it)
            }
            _ => return Err(format!("{word} is not an option")),
        };
        parsed.map_err(|error| format!("{word} {value:?}: {error}"))?;
    }
    scale.run()
}

fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some("scale") {
        let outcome = run_scale(std::env::args().skip(2)).inspect_err(|why| eprintln!("{why}"));
        return if outcome.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let arguments = match parse(std::env::args().skip(1)) {
        Ok(arguments) => arguments,
        Err(wrong) => {
            eprintln!("{wrong}");
            return ExitCode::FAILURE;
        }
    };
    if arguments.is_traced {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        tracing_subscriber::fmt().with_env_filter(filter).without_time().init();
    } else {
        // A panic is a finding, and is told with its seed.
        std::panic::set_hook(Box::new(|_| {}));
    }
    match (arguments.workload, arguments.has_controls) {
        (None, false) => run_seeds(&arguments),
        (None, true) => run_controls(arguments.jobs),
        (Some(workload), false) => run_nodes(&arguments, workload),
        (Some(workload), true) => run_node_controls(&arguments, workload),
    }
}
