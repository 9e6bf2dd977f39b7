//! What each large etcd call costs the other clients of a server: polyraft beside etcd, one node each.
//!
//! ```text
//! sizes --binary PATH/polyraft [--etcd PATH/etcd] [--keys 50000,500000] [--value-bytes 2000]
//!       [--memory 2GiB] [--only SUBSTRING,…]
//! each size, each system: start → fill → probers at rest → each call beside the probers → the state on disk
//! ```
//!
//! A benchmark. The memory limit needs the right to create a control group; `--memory 0` runs without one.
//! Data go to `TMPDIR`. Tables go to the standard output, progress to the standard error stream. The exit code
//! is 1 if a row of polyraft misses a rule of `size_table`; etcd's rows are not judged.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use etcd_client::DeleteOptions;
use polyraft_etcd_client_tests::arguments::Arguments;
use polyraft_etcd_client_tests::comparison::sync_median;
use polyraft_etcd_client_tests::filled_prefix::FilledPrefix;
use polyraft_etcd_client_tests::large_calls::{Answer, CALLS, Call, CallError, Caller, compact};
use polyraft_etcd_client_tests::outcome;
use polyraft_etcd_client_tests::probers::{Findings, Probers};
use polyraft_etcd_client_tests::single_server::{Limits, SingleServer, System, client};
use polyraft_etcd_client_tests::size_table::{HEAD, Outcome, Row, first_words};
use thread_priority::NormalThreadSchedulePolicy::{Idle, Other};
use thread_priority::{
    ThreadPriority, ThreadSchedulePolicy, set_thread_priority_and_policy, thread_native_id,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use tonic::Code;

const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The probers run at least this long.
const WINDOW_MIN: Duration = Duration::from_secs(1);
/// A shorter call is repeated for this long: the 99th percentile then rests on ten puts.
const REPEATED_FOR: Duration = Duration::from_secs(3);
/// The probers go on after a call that destroys data, since part of its work follows the answer.
const AFTERMATH: Duration = Duration::from_millis(500);
/// For the server to write out the fill, or what it replayed at a restart.
const SETTLE: Duration = Duration::from_secs(2);
const REST: Duration = Duration::from_secs(4);
/// The last step's name, for `--only`.
const DISK: &str = "state on disk";
/// What a state without live data may take of the disk.
const EMPTY_BYTES_MAX: u64 = 32 << 20;

/// What the command line asks for.
struct Plan {
    polyraft: PathBuf,
    etcd: Option<PathBuf>,
    sizes: Vec<usize>,
    value_bytes: usize,
    memory_bytes: u64,
    only: String,
}

/// One system at one size.
#[derive(Default)]
struct Results {
    rows: Vec<Row>,
    notes: Vec<String>,
    /// Whether the emptied state takes more than [`EMPTY_BYTES_MAX`].
    keeps_space: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    outcome::exit_code("sizes", run_until_signal().await)
}

/// A signal drops the run, which removes the server, its data and its control group.
async fn run_until_signal() -> Result<bool, Box<dyn Error>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        verdict = run() => verdict,
        _ = interrupt.recv() => Err("interrupted".into()),
        _ = terminate.recv() => Err("terminated".into()),
    }
}

async fn run() -> Result<bool, Box<dyn Error>> {
    let plan = Plan::parse()?;
    let cores = std::thread::available_parallelism()?;
    let sync = sync_median(tempfile::tempdir()?.path())?;
    let limit = match plan.memory_bytes {
        0 => "no memory limit".to_owned(),
        bytes => format!("a memory limit of {} MiB", bytes >> 20),
    };
    println!("One node, {cores} cores, {limit}; a sync takes {sync:.2?}.");
    let mut missed = 0;
    for &keys in &plan.sizes {
        let ours = measure(&plan, System::Polyraft, &plan.polyraft, keys).await?;
        let etcd = match &plan.etcd {
            Some(binary) => measure(&plan, System::Etcd, binary, keys).await?,
            None => Results::default(),
        };
        println!("\n### {keys} keys of {} B\n", plan.value_bytes);
        missed += print(&ours, &etcd);
    }
    println!("\nRows that miss a rule: {missed}.");
    Ok(missed == 0)
}

impl Plan {
    fn parse() -> Result<Self, Box<dyn Error>> {
        let known = ["binary", "etcd", "keys", "value-bytes", "memory", "only"];
        let arguments = Arguments::parse(std::env::args().skip(1), &known)?;
        let keys = arguments.get_or("keys", "50000,500000".to_owned())?;
        let size = |text: &str| text.trim().parse().ok().filter(|&keys| keys >= 10);
        let sizes = keys.split(',').map(size).collect::<Option<_>>();
        let memory = arguments.get_or("memory", "2GiB".to_owned())?;
        let etcd = arguments.get_or("etcd", PathBuf::new())?;
        let existing = |path: PathBuf| {
            path.canonicalize().map_err(|error| format!("{}: {error}", path.display()))
        };
        let plan = Self {
            polyraft: existing(arguments.require("binary")?)?,
            etcd: (etcd != Path::new("")).then(|| existing(etcd)).transpose()?,
            sizes: sizes.ok_or(format!("--keys {keys}: expected numbers of at least 10"))?,
            value_bytes: arguments.get_or("value-bytes", 2000)?,
            memory_bytes: parse_bytes(&memory)
                .ok_or(format!("--memory {memory}: expected bytes, MiB or GiB"))?,
            only: arguments.get_or("only", String::new())?,
        };
        let names: Vec<_> = CALLS.iter().map(|(name, _)| *name).chain([DISK]).collect();
        if !names.iter().any(|name| plan.includes(name)) {
            return Err(format!("--only {}: matches none of {names:?}", plan.only).into());
        }
        Ok(plan)
    }

    fn includes(&self, name: &str) -> bool {
        self.only.split(',').any(|part| name.contains(part))
    }
}

fn parse_bytes(text: &str) -> Option<u64> {
    let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("", 1)];
    let (number, unit) =
        units.into_iter().find_map(|(name, unit)| Some((text.strip_suffix(name)?, unit)))?;
    number.parse::<u64>().ok()?.checked_mul(unit)
}

/// Prints one size's table and notes; returns how many rows miss a rule.
fn print(ours: &Results, etcd: &Results) -> usize {
    let mut missed = 0;
    println!("{HEAD}");
    for row in &ours.rows {
        let beside = etcd.rows.iter().find(|other| other.call == row.call);
        let misses = row.misses(beside);
        missed += usize::from(!misses.is_empty());
        let verdict = format!("**missed**: {}", misses.join(", "));
        println!("{}", row.line(if misses.is_empty() { "met" } else { &verdict }));
        if let Some(row) = beside {
            println!("{}", row.line("–"));
        }
    }
    println!();
    ours.notes.iter().chain(&etcd.notes).for_each(|note| println!("- {note}"));
    if ours.keeps_space {
        println!("- **missed**: the {DISK} takes more than {EMPTY_BYTES_MAX} B.");
    }
    missed + usize::from(ours.keeps_space)
}

/// A server that cannot be filled or restarted ends its own part only: its other rows say why.
async fn measure(
    plan: &Plan,
    system: System,
    binary: &Path,
    keys: usize,
) -> Result<Results, Box<dyn Error>> {
    // Pages and indexes take up to twice the data, and the probers add history.
    let quota_bytes = (1 << 30) + 4 * keys as u64 * (plan.value_bytes as u64 + 100);
    let limits = Limits { memory_bytes: plan.memory_bytes, quota_bytes };
    let mut server = SingleServer::start(system, binary, limits).await?;
    let mut results = Results::default();
    if let Err(error) = run_calls(plan, &mut server, keys, &mut results).await {
        let why = server.death().unwrap_or(error.to_string());
        eprintln!("{}: {error}", system.name());
        results.notes.push(format!("{} ended early: {}", system.name(), first_words(&why)));
        let names = CALLS.iter().map(|(name, _)| *name).chain([DISK]);
        let left = names.filter(|name| plan.includes(name)).skip(results.rows.len());
        results.rows.extend(left.map(|name| Row::not_run(name, system, &why)));
    }
    Ok(results)
}

async fn run_calls(
    plan: &Plan,
    server: &mut SingleServer,
    keys: usize,
    Results { rows, notes, keeps_space }: &mut Results,
) -> Result<(), Box<dyn Error>> {
    let (system, began) = (server.system(), Instant::now());
    let data = FilledPrefix::fill(server, keys, plan.value_bytes).await?;
    let (name, took) = (system.name(), began.elapsed());
    notes.push(format!("{name}: the fill took {took:.1?} and {} restarts.", data.restarts));
    sleep(SETTLE).await;
    let probers = Probers::start(server).await?;
    sleep(REST).await;
    let rest = probers.stop().await;
    notes.push(format!("{name} at rest: {}.", describe(&rest)));
    notes.iter().for_each(|note| eprintln!("{note}"));
    for (name, call) in CALLS.into_iter().filter(|(name, _)| plan.includes(name)) {
        let measured = measure_call(server, data, name, call).await;
        let mut row = measured.unwrap_or_else(|why| Row::not_run(name, system, &why.to_string()));
        row.p99_at_rest = rest.other.p99();
        let death = server.death();
        if let Some(why) = &death {
            row.outcome = Outcome::Died(why.clone());
        }
        eprintln!("{}", row.line(""));
        rows.push(row);
        if death.is_some() {
            server.restart().await?;
            sleep(SETTLE).await;
        }
    }
    if plan.includes(DISK) {
        empty(server).await?;
        let (allocated, length) = server.state_bytes()?;
        notes.push(format!(
            "{name}, {DISK} after deleting everything, compacting and defragmenting: \
             {allocated} B allocated, in files of {length} B."
        ));
        *keeps_space = allocated > EMPTY_BYTES_MAX;
    }
    Ok(())
}

fn describe(Findings { same, other, memory_kib, .. }: &Findings) -> String {
    let keyspaces = [("same", same), ("other", other)].into_iter().filter_map(|(name, puts)| {
        let (count, p99, longest) = (puts.count(), puts.p99()?, puts.longest()?);
        Some(format!("{name} keyspace {count} puts, p99 {p99:.1?}, longest {longest:.1?}; "))
    });
    format!("{}{:.0} MiB", keyspaces.collect::<String>(), memory_kib / 1024.0)
}

async fn measure_call(
    server: &SingleServer,
    data: FilledPrefix,
    name: &'static str,
    call: Call,
) -> Result<Row, Box<dyn Error>> {
    let mut caller = Caller::connect(server.endpoint(), data).await?;
    let probers = Probers::start(server).await?;
    let began = Instant::now();
    give_way(true)?;
    let (outcome, time, runs) = repeat(&mut caller, call).await;
    give_way(false)?;
    let aftermath = if call.is_repeatable() { Duration::ZERO } else { AFTERMATH };
    sleep(WINDOW_MIN.saturating_sub(began.elapsed()).max(aftermath)).await;
    let (system, findings) = (server.system(), probers.stop().await);
    Ok(Row { call: name, system, outcome, time, runs, findings, p99_at_rest: None })
}

/// Has this thread run only while a core is idle, or as usual again. Decoding a large answer is the work of a client's own
/// machine, and should not delay the server here. Only root can take that back, so others leave it.
fn give_way(gives_way: bool) -> Result<(), thread_priority::Error> {
    let policy = if gives_way { Idle } else { Other };
    let (policy, priority) =
        (ThreadSchedulePolicy::Normal(policy), ThreadPriority::Os(Default::default()));
    match rustix::process::geteuid().is_root() {
        true => set_thread_priority_and_policy(thread_native_id(), priority, policy),
        false => Ok(()),
    }
}

/// Makes the call until the window is full. Returns the worst outcome, its time, and the number of runs.
async fn repeat(caller: &mut Caller, call: Call) -> (Outcome, Duration, usize) {
    let (first, mut times, mut runs) = (Instant::now(), Vec::new(), 0);
    let (mut answer, mut refusal) = (Answer::default(), None);
    while runs == 0 || (call.is_repeatable() && first.elapsed() < REPEATED_FOR) {
        let began = Instant::now();
        let result = timeout(CALL_TIMEOUT, caller.call(call)).await;
        let time = began.elapsed();
        runs += 1;
        let failure = match result {
            Ok(Ok(last)) => {
                answer = last;
                times.push(time);
                continue;
            }
            Ok(Err(CallError::Client(etcd_client::Error::GRpcStatus(status)))) => {
                let text = format!("{:?}: {}", status.code(), first_words(status.message()));
                if status.code() == Code::ResourceExhausted {
                    refusal = refusal.max(Some((time, text)));
                    continue;
                }
                text
            }
            Ok(Err(error)) => first_words(&error.to_string()),
            Err(_) => format!("no answer within {CALL_TIMEOUT:?}"),
        };
        return (Outcome::Failed(failure), time, runs);
    }
    times.sort_unstable();
    match refusal {
        Some((time, text)) => (Outcome::Refused(text), time, runs),
        None => (Outcome::Answered(answer), times[times.len() / 2], runs),
    }
}

/// Deletes every key of every keyspace, the probers' too, then compacts and defragments.
async fn empty(server: &SingleServer) -> Result<(), Box<dyn Error>> {
    let mut clients = Vec::new();
    for number in 0..server.system().keyspaces() {
        let mut client = client(server.endpoint(), number).await?;
        let everything = Some(DeleteOptions::new().with_all_keys());
        timeout(CALL_TIMEOUT, client.delete("", everything)).await??;
        timeout(CALL_TIMEOUT, compact(&mut client)).await??;
        clients.push(client);
    }
    for client in &mut clients {
        timeout(CALL_TIMEOUT, client.defragment()).await??;
    }
    Ok(())
}
