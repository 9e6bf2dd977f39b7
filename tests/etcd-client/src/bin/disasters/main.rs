//! Backups, comparisons, drains and rolling restarts at full size, on three processes (SN-5, SH-2).
//!
//! ```text
//! disasters --binary PATH/polyraft --check backup [--keyspaces 64] [--mib 2048] [--rate 32MiB]
//! disasters --binary PATH/polyraft --check difference|drain|restarts [--keyspaces 1000] [--rounds 20]
//! ```
//!
//! Rates, latencies and memory are benchmarks: they are printed, and not judged.

mod backup;

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use etcd_client::Client;
use polyraft_etcd_client_tests::arguments::Arguments;
use polyraft_etcd_client_tests::endpoints::Endpoints;
use polyraft_etcd_client_tests::node_process::{Cluster, Settings};
use polyraft_etcd_client_tests::{admin, changed_row, keyspaces, outcome};
use polyraft_harness::layout::write_secret;
use tokio::process::Command;
use tokio::task::JoinSet;
use tonic::transport::Endpoint;

const TOKEN: &str = "disasters-token-0123456789-0123456789";
const DRAIN_MAX: Duration = Duration::from_secs(30);
const MARK: &str = "a value that changes on one disk";
/// Clients during rolling restarts.
const CLIENTS: usize = 16;

type Failure = Box<dyn Error>;

#[tokio::main]
async fn main() -> ExitCode {
    outcome::exit_code("disasters", run().await)
}

async fn run() -> Result<bool, Failure> {
    let known = ["binary", "check", "keyspaces", "mib", "rate", "rounds", "dir"];
    let arguments = Arguments::parse(std::env::args().skip(1), &known)?;
    let binary = std::path::absolute(arguments.require::<PathBuf>("binary")?)?;
    let (check, scratch) = (arguments.require::<String>("check")?, tempfile::tempdir()?);
    let dir = std::path::absolute(arguments.get_or("dir", scratch.path().to_path_buf())?)?;
    let keyspaces = arguments.get_or("keyspaces", if check == "backup" { 64 } else { 1_000 })?;
    let mut rig = Rig::start(binary, dir, keyspaces).await?;
    match check.as_str() {
        "backup" => {
            let (mib, rate) = (arguments.get_or("mib", 2_048)?, "32MiB".to_owned());
            backup::check(&mut rig, mib, &arguments.get_or("rate", rate)?).await
        }
        "difference" => difference(&mut rig).await,
        "drain" => drain(&rig).await,
        "restarts" => restarts(&mut rig, arguments.get_or("rounds", 20)?).await,
        other => Err(format!("--check {other}: is backup, difference, drain or restarts").into()),
    }
}

struct Rig {
    binary: PathBuf,
    dir: PathBuf,
    keyspaces: usize,
    cluster: Cluster,
}

impl Rig {
    async fn start(binary: PathBuf, dir: PathBuf, keyspaces: usize) -> Result<Self, Failure> {
        std::fs::create_dir_all(&dir)?;
        write_secret(&dir.join("token"), TOKEN)?;
        let tables = format!("[server.admin_access]\ndestroy_token_file = {:?}", dir.join("token"));
        let groups = Vec::from_iter(1..=keyspaces as u64);
        let settings = Settings { groups: &groups, profile: "lan", tables: &tables };
        let cluster = Cluster::prepare_with(&binary, &dir, settings)?;
        let mut rig = Self { binary, dir, keyspaces, cluster };
        rig.cluster.start_all().await?;
        rig.operate(0, "cluster check --wait 10m").await?;
        Ok(rig)
    }

    /// `polyraft`, for the node `at`.
    fn command(&self, at: usize, line: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(line.split(' ')).args(["--admin", self.cluster.admin(at)]);
        command.args(["--token-file", "token"]).current_dir(&self.dir).kill_on_drop(true);
        command
    }

    /// What it prints, as an error if it fails.
    async fn operate(&self, at: usize, line: &str) -> Result<String, String> {
        let output = self.command(at, line).output().await.map_err(|it| it.to_string())?;
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(said) } else { Err(said) }
    }

    /// A client of the keyspace with this number; the nodes take turns.
    async fn client(&self, number: usize) -> Result<Client, Failure> {
        let endpoint = Endpoint::from_shared(self.cluster.endpoints()[number % 3].clone())?;
        Ok(keyspaces::client(endpoint.connect().await?, &keyspaces::name(number)).await?)
    }
}

/// One value of one keyspace changes on node 3.
async fn difference(rig: &mut Rig) -> Result<bool, Failure> {
    keyspaces::visit(rig.cluster.endpoints(), rig.keyspaces, Duration::from_secs(120)).await?;
    let number = rig.keyspaces / 3 * 3 - 1;
    rig.client(number).await?.put("changed", MARK, None).await?;
    print!("before: {}", rig.operate(0, "cluster compare").await?);
    changed_row::stop_and_change(&mut rig.cluster, 2, MARK.as_bytes()).await?;
    rig.cluster.start(2)?;
    rig.operate(0, "cluster check --wait 10m").await?;
    let found = rig.operate(0, "cluster compare").await.err().ok_or("nothing is found")?;
    print!("after: {found}");
    let name = keyspaces::name(number);
    let parts =
        [&format!("{name:?}: at entry"), "changed", "1,2 against 3; out of service on node 3"];
    let is_found =
        parts.iter().all(|it| found.contains(it)) && found.matches("against").count() == 1;
    rig.operate(0, &format!("cluster replace --group {name} --node 3")).await?;
    rig.operate(0, "cluster check --wait 10m").await?;
    print!("replaced: {}", rig.operate(0, "cluster compare").await?);
    Ok(is_found)
}

/// Node 1 gets all leaders, and is drained.
async fn drain(rig: &Rig) -> Result<bool, Failure> {
    let led = async || -> Result<usize, Failure> {
        let status: serde_json::Value = admin::status(rig.cluster.admin(0)).await?;
        let groups = status["groups"].as_array().into_iter().flatten();
        Ok(groups.filter(|it| it["role"] == "leader" && it["name"] != admin::REGISTRY).count())
    };
    rig.operate(0, "balance --pause").await?;
    for line in ["drain 2", "drain 3", "drain 2 --end", "drain 3 --end"] {
        rig.operate(0, &format!("cluster {line}")).await?;
    }
    let (before, began) = (led().await?, Instant::now());
    rig.operate(0, "cluster drain 1").await?;
    let (took, after) = (began.elapsed(), led().await?);
    println!("drain: {before} leaders, and {after} after {took:.1?}");
    Ok(before == rig.keyspaces && after == 0 && took < DRAIN_MAX)
}

/// Each round restarts every node as the operations guide says.
async fn restarts(rig: &mut Rig, rounds: usize) -> Result<bool, Failure> {
    let (is_over, mut clients) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
    for number in 0..CLIENTS {
        let endpoints = Endpoints::new(rig.cluster.endpoints(), number);
        clients.spawn(retry_once(endpoints, format!("client-{number}"), is_over.clone()));
    }
    for at in (0..3 * rounds).map(|turn| turn % 3) {
        rig.operate(at, "cluster check --without self --wait 5m").await?;
        rig.cluster.stop(at).await?;
        rig.cluster.start(at)?;
        rig.cluster.wait_until_serving(at).await?;
    }
    is_over.store(true, Relaxed);
    let all = clients.join_all().await;
    let [requests, retried, failed] = [0, 1, 2].map(|at| all.iter().map(|it| it[at]).sum::<u64>());
    println!("restarts: {rounds} rounds, {requests} requests, {retried} retried, {failed} failed");
    Ok(failed == 0 && requests > 0)
}

/// Puts and reads in turn. A request that fails goes to the next node, once. Returns requests, retries and failures.
async fn retry_once(mut endpoints: Endpoints, key: String, is_over: Arc<AtomicBool>) -> [u64; 3] {
    let mut counts = [0; 3];
    while !is_over.load(Relaxed) {
        let (is_put, value) = (counts[0] % 2 == 0, (counts[0] / 2).to_string());
        counts[0] += 1;
        for attempt in [1, 2] {
            let answer = match endpoints.client().await {
                Ok(client) if is_put => client.put(&*key, &*value, None).await.map(|_| true),
                Ok(client) => client.get(&*key, None).await.map(|found| {
                    found.kvs().first().is_some_and(|it| it.value() == value.as_bytes())
                }),
                Err(error) => Err(error),
            };
            match answer {
                Ok(is_right) => {
                    counts[2] += u64::from(!is_right);
                    break;
                }
                Err(error) if attempt == 2 => eprintln!("{}: {error}", endpoints.address()),
                Err(_) => {}
            }
            counts[attempt] += 1;
            endpoints.fail_over();
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    counts
}
