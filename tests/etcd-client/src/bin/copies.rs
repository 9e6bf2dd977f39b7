//! A node that was away for long, or lost its disk, returns by snapshots from the others, while clients write.
//!
//! ```text
//! copies --binary PATH/polyraft [--puts 1000000] [--mib 4096] [--times 20] [--late-per-mille N] [--dir DIR]
//! away:       node 3 killed → puts → node 3 starts; its peers no longer have the entries that it lacks
//! lost:       a large keyspace → node 3 killed, its directory deleted → node 3 starts
//! disturbed:  the same with 256 MiB, and a fault when a quarter has arrived
//! ```
//!
//! Every put is in a ledger, and afterwards compared with what the cluster has. Puts to another keyspace show
//! what the snapshot costs others. Late heartbeats are a benchmark, and are judged only with `--late-per-mille`.

use std::error::Error;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use polyraft_etcd_client_tests::arguments::Arguments;
use polyraft_etcd_client_tests::endpoints::connect;
use polyraft_etcd_client_tests::load::Load;
use polyraft_etcd_client_tests::node_process::{Cluster, Settings};
use polyraft_etcd_client_tests::outcome::{self, wait};
use polyraft_etcd_client_tests::verify::verify;
use polyraft_etcd_client_tests::{admin, keyspaces, ledger};
use serde::Deserialize;
use tokio::task::JoinSet;
use tonic::transport::Endpoint;

/// The node that is away, counted from 0.
const AWAY: usize = 2;
/// Clients that put as much as they can while the node is away.
const WRITERS: usize = 256;
/// Clients that put beside a snapshot.
const FEW: usize = 2;
/// Bytes of each value of a large keyspace.
const BLOCK_BYTES: usize = 256 << 10;
/// Size of the keyspace whose snapshots are disturbed.
const DISTURBED_MIB: usize = 256;
/// How long calls are measured when the node is back.
const QUIET: Duration = Duration::from_secs(10);
/// How long a snapshot may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a cut link stays so.
const CUT: Duration = Duration::from_secs(1);
/// Twice the interval of heartbeats, as metrics name it.
const LATE_S: &str = "0.2";
/// For injecting faults.
const TOKEN: &str = "copies-token-0123456789-0123456789";
const TAKEN_BYTES: &str = "polyraft_copy_bytes_total{direction=\"taken\"}";
/// Logs that a million puts do not fit into.
const SMALL_LOGS: &str = "[storage]\nlog_map_bytes = \"256MiB\"\njournal_bytes_max = \"64MiB\"";

type Failure = Box<dyn Error>;

#[tokio::main]
async fn main() -> ExitCode {
    outcome::exit_code("copies", run().await)
}

/// Whether nothing was lost, and heartbeats went on.
async fn run() -> Result<bool, Failure> {
    let known = ["binary", "puts", "mib", "times", "late-per-mille", "dir"];
    let arguments = Arguments::parse(std::env::args().skip(1), &known)?;
    let binary = std::path::absolute(arguments.require::<PathBuf>("binary")?)?;
    let scratch = tempfile::tempdir()?;
    let dir = std::path::absolute(arguments.get_or("dir", scratch.path().to_path_buf())?)?;
    let late_max = arguments.get_or("late-per-mille", f64::INFINITY)?;
    if late_max.is_finite() && late_max >= 1e3 {
        return Err("--late-per-mille must be below 1000, or no run can fail it".into());
    }
    let rig = async |name, tables| Rig::start(&binary, dir.join(name), tables, late_max).await;
    let mut is_good = true;
    match arguments.get_or("puts", 1_000_000)? {
        0 => {}
        puts => is_good &= away(rig("away", SMALL_LOGS).await?, puts).await?,
    }
    match arguments.get_or("mib", 4_096)? {
        0 => {}
        mib => is_good &= lost(rig("lost", "").await?, mib).await?,
    }
    match arguments.get_or("times", 20)? {
        0 => {}
        times => is_good &= disturbed(rig("disturbed", "").await?, times).await?,
    }
    Ok(is_good)
}

/// Three nodes with two keyspaces: the transferred one, and another.
struct Rig {
    cluster: Cluster,
    ledger: PathBuf,
    /// Late heartbeats in a thousand that are allowed.
    late_max: f64,
}

#[derive(Deserialize)]
struct Status {
    groups: Vec<Replica>,
}

#[derive(Deserialize)]
struct Replica {
    name: String,
    health: String,
    applied: u64,
}

/// What others noticed for a while.
struct Seen {
    /// Of puts to the other keyspace, ascending.
    calls: Vec<Duration>,
    /// Heartbeats between the two nodes that stay, and those of them that came late.
    heartbeats: Heartbeats,
    took: Duration,
}

#[derive(Clone, Copy)]
struct Heartbeats {
    all: u64,
    late: u64,
}

impl Heartbeats {
    /// If no heartbeat arrived, all count as late.
    fn late_per_mille(self) -> f64 {
        if self.all == 0 { 1e3 } else { self.late as f64 * 1e3 / self.all as f64 }
    }
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quantile = |q: f64| {
            let at = (self.calls.len() as f64 * q) as usize;
            self.calls.get(at).map_or(0.0, |call| call.as_secs_f64() * 1e3)
        };
        write!(
            f,
            "{:.1} s, puts to the other keyspace p50 {:.2} ms, p99 {:.2} ms, {} of {} heartbeats late",
            self.took.as_secs_f64(),
            quantile(0.5),
            quantile(0.99),
            self.heartbeats.late,
            self.heartbeats.all
        )
    }
}

impl Rig {
    async fn start(
        binary: &Path,
        dir: PathBuf,
        tables: &str,
        late_max: f64,
    ) -> Result<Self, Failure> {
        std::fs::create_dir_all(&dir)?;
        let tables = format!("quota_per_keyspace = \"64GiB\"\n{tables}");
        let settings = Settings { groups: &[1, 2], profile: "lan", tables: &tables };
        let mut cluster = Cluster::prepare_with(binary, &dir, settings)?;
        cluster.enable_chaos(TOKEN)?;
        cluster.start_all().await?;
        Ok(Self { cluster, ledger: dir.join("ledger"), late_max })
    }

    /// What node `at` counted of `name` since its start; nothing while it does not answer.
    async fn count(&self, at: usize, name: &str) -> u64 {
        admin::counter(self.cluster.admin(at), name).await.ok().flatten().unwrap_or(0)
    }

    /// How far node `at` has applied the transferred keyspace, if it has a replica that works.
    async fn applied(&self, at: usize) -> Option<u64> {
        let status: Status = admin::status(self.cluster.admin(at)).await.ok()?;
        let replica = status.groups.into_iter().find(|group| group.name == keyspaces::name(0))?;
        (replica.health == "healthy").then_some(replica.applied)
    }

    /// Whether the node that was away has applied as much as another had a moment ago.
    async fn is_back(&self) -> bool {
        let others = self.applied(0).await.max(self.applied(1).await);
        others.is_some() && self.applied(AWAY).await >= others
    }

    async fn heartbeats(&self) -> Result<Heartbeats, Failure> {
        let mut heartbeats = Heartbeats { all: 0, late: 0 };
        for (at, peer) in [(0, 2), (1, 1)] {
            let metrics = admin::metrics(self.cluster.admin(at)).await?;
            let count = |within: &str| {
                let name = "polyraft_heartbeat_interval_seconds_bucket";
                let series = format!("{name}{{peer=\"{peer}\",le=\"{within}\"}} ");
                let count = metrics.lines().find_map(|line| line.strip_prefix(&series));
                count.and_then(|count| count.parse::<u64>().ok()).ok_or("no heartbeats")
            };
            let all = count("+Inf")?;
            heartbeats.all += all;
            heartbeats.late += all - count(LATE_S)?;
        }
        Ok(heartbeats)
    }

    /// Puts to the other keyspace, one after the other, until `is_over`.
    async fn watch(&self, is_over: impl AsyncFn(Duration) -> bool) -> Result<Seen, Failure> {
        let endpoint = Endpoint::from_shared(self.cluster.endpoints()[0].clone())?;
        let mut client = keyspaces::client(endpoint.connect().await?, &keyspaces::name(1)).await?;
        let (before, began, mut calls) = (self.heartbeats().await?, Instant::now(), Vec::new());
        while !is_over(began.elapsed()).await {
            if began.elapsed() > TRANSFER_TIMEOUT {
                return Err(format!("no snapshot within {TRANSFER_TIMEOUT:?}").into());
            }
            for _ in 0..20 {
                let sent = Instant::now();
                // While another node takes over, a call takes as long as its repetitions.
                while client.put("other", "value", None).await.is_err() {}
                calls.push(sent.elapsed());
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        calls.sort_unstable();
        let (after, took) = (self.heartbeats().await?, began.elapsed());
        let heartbeats = Heartbeats { all: after.all - before.all, late: after.late - before.late };
        Ok(Seen { calls, heartbeats, took })
    }

    /// Starts the node that is away, and tells what its return costs; then compares everything with the ledger.
    async fn returns(&mut self, what: &str) -> Result<bool, Failure> {
        let mut load = Load::open(&self.ledger)?;
        load.start(FEW, &self.cluster.endpoints()[..AWAY]);
        self.cluster.start(AWAY)?;
        let transfer = self.watch(async |_| self.is_back().await).await?;
        let mib = self.count(AWAY, TAKEN_BYTES).await >> 20;
        println!("{what}, until it is back with {mib} MiB: {transfer}");
        let quiet = self.watch(async |elapsed| elapsed > QUIET).await?;
        println!("{what}, afterwards: {quiet}");
        load.finish().await?;
        let verdict = verify(&ledger::read(&self.ledger)?, self.cluster.endpoints()).await?;
        println!("{what}: {verdict}");
        Ok(verdict.violations.is_empty() && transfer.heartbeats.late_per_mille() <= self.late_max)
    }

    /// Fills the transferred keyspace with this many MiB.
    async fn fill(&self, mib: usize) -> Result<(), Failure> {
        let (blocks, mut writers) = ((mib << 20) / BLOCK_BYTES, JoinSet::new());
        for number in 0..16 {
            let mut client = connect(&self.cluster.endpoints()[number % 3]).await?;
            writers.spawn(async move {
                for block in (number..blocks).step_by(16) {
                    // What may have been done twice is the same.
                    while client
                        .put(format!("fill/{block}"), vec![0x5a; BLOCK_BYTES], None)
                        .await
                        .is_err()
                    {}
                }
            });
        }
        writers.join_all().await;
        Ok(())
    }

    /// Takes the node's disk away.
    fn lose(&mut self) -> Result<(), Failure> {
        self.cluster.end(AWAY)?;
        Ok(std::fs::remove_dir_all(self.cluster.data_dir(AWAY))?)
    }
}

async fn away(mut rig: Rig, puts: u64) -> Result<bool, Failure> {
    rig.cluster.kill(AWAY)?;
    let mut load = Load::open(&rig.ledger)?;
    load.start(WRITERS, &rig.cluster.endpoints()[..AWAY]);
    let (mut most, limit) = (0, rig.count(0, "polyraft_journal_limit_bytes").await);
    while load.acknowledged() < puts {
        most = most.max(rig.count(0, "polyraft_journal_bytes").await);
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    load.finish().await?;
    println!("away: the journal had at most {} MiB of {} MiB", most >> 20, limit >> 20);
    // Garbage is collected beyond the limit, a piece at a time.
    Ok(rig.returns("away").await? && most <= limit + limit / 4)
}

async fn lost(mut rig: Rig, mib: usize) -> Result<bool, Failure> {
    rig.fill(mib).await?;
    rig.lose()?;
    rig.returns("lost").await
}

/// What happens in mid-transfer.
#[derive(Debug, Clone, Copy)]
enum Trouble {
    /// Nothing passes between the two nodes for a while.
    CutLink,
    /// The node that takes the snapshot is killed, and starts again.
    KilledReceiver,
    /// The node that gives it is.
    KilledDonor,
}

async fn disturbed(mut rig: Rig, times: usize) -> Result<bool, Failure> {
    rig.fill(DISTURBED_MIB).await?;
    for trouble in [Trouble::CutLink, Trouble::KilledReceiver, Trouble::KilledDonor] {
        let mut taken = Vec::new();
        for _ in 0..times {
            taken.push(disturb(&mut rig, trouble).await? >> 20);
        }
        taken.sort_unstable();
        let (median, most) = (taken[times / 2], taken[times - 1]);
        println!(
            "{trouble:?}, {times} times: {median} MiB taken, at most {most}, for {DISTURBED_MIB} MiB"
        );
    }
    let mut load = Load::open(&rig.ledger)?;
    load.start(FEW, rig.cluster.endpoints());
    load.wait_for_progress().await?;
    load.finish().await?;
    let verdict = verify(&ledger::read(&rig.ledger)?, rig.cluster.endpoints()).await?;
    println!("disturbed: {verdict}");
    Ok(verdict.violations.is_empty())
}

/// One transfer with a trouble; returns the bytes that were taken.
async fn disturb(rig: &mut Rig, trouble: Trouble) -> Result<u64, Failure> {
    let mut load = Load::open(&rig.ledger)?;
    load.start(FEW, &rig.cluster.endpoints()[..AWAY]);
    load.wait_for_progress().await?;
    rig.lose()?;
    rig.cluster.start(AWAY)?;
    let quarter = (DISTURBED_MIB as u64) << 18;
    wait("a quarter of the snapshot", TRANSFER_TIMEOUT, async || {
        rig.count(AWAY, TAKEN_BYTES).await > quarter
    })
    .await?;
    let before = rig.count(AWAY, TAKEN_BYTES).await;
    let leader =
        admin::replica(rig.cluster.admin(0)).await?.leader.ok_or("no leader sends a snapshot")?;
    let sender = leader as usize - 1;
    let mut forgotten = 0;
    match trouble {
        Trouble::CutLink => {
            let fault =
                format!(r#"{{"kind":"link","peer":{leader},"direction":"both","cut":true}}"#);
            let address = rig.cluster.admin(AWAY);
            admin::inject(address, TOKEN, &fault).await?;
            tokio::time::sleep(CUT).await;
            admin::end_faults(address, TOKEN).await?;
        }
        Trouble::KilledReceiver => {
            forgotten = before;
            rig.cluster.kill(AWAY)?;
            rig.cluster.start(AWAY)?;
        }
        Trouble::KilledDonor => {
            rig.cluster.kill(sender)?;
            rig.cluster.start(sender)?;
        }
    }
    wait("the node to be back", TRANSFER_TIMEOUT, async || rig.is_back().await).await?;
    load.finish().await?;
    Ok(forgotten + rig.count(AWAY, TAKEN_BYTES).await)
}
