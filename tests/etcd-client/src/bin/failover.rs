//! How soon thousands of keyspaces are led: after a start, after the death of one node, and after that of all.
//!
//! ```text
//! failover --binary PATH/polyraft [--keyspaces 10000] [--busy 100]
//! start → load on some → kill -9 node 1 → the others lead all → kill -9 these → start all → the last puts are there
//! ```
//!
//! A benchmark on three processes with the profile `lan`, whose election timeout is 1 s. Each busy keyspace has one client,
//! which puts a counter up to ten times a second through node 2 or 3. It fails if a put is lost or applied twice, and counts those
//! that their clients had to repeat.

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use etcd_client::Client;
use polyraft_etcd_client_tests::arguments::Arguments;
use polyraft_etcd_client_tests::comparison::memory_kib;
use polyraft_etcd_client_tests::node_process::Cluster;
use polyraft_etcd_client_tests::{admin, keyspaces, outcome};
use polyraft_harness::load::{Caller, Driver, Pace};
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;

/// Longest that all keyspaces may take to be led.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(180);
/// For the registry to take all keyspaces in, and for these to quiesce.
const SETTLE: Duration = Duration::from_secs(15);
/// Between two polls of a node's status, which costs it some processor time.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Between two puts of a client.
const PAUSE: Duration = Duration::from_millis(100);
/// After this a client gives a put up.
const PUT_MAX: Duration = Duration::from_secs(5);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    outcome::exit_code("failover", run().await)
}

async fn run() -> Result<bool, Box<dyn Error>> {
    let arguments = Arguments::parse(std::env::args().skip(1), &["binary", "keyspaces", "busy"])?;
    let binary = std::path::absolute(arguments.require::<PathBuf>("binary")?)?;
    let count: usize = arguments.get_or("keyspaces", 10_000)?;
    let busy = arguments.get_or("busy", 100_usize)?.clamp(1, count.max(1));
    let (dir, ids) = (tempfile::tempdir()?, Vec::from_iter(1..=count as u64));
    let mut cluster = Cluster::prepare(&binary, dir.path(), &ids)?;
    (0..3).try_for_each(|at| cluster.start(at))?;
    await_leaders("start", &cluster, count, &[1, 2, 3]).await?;
    sleep(SETTLE).await;

    let mut writers = Driver::new(Pace::Pause(PAUSE));
    for number in (0..busy).map(|n| n * count / busy) {
        let client = client_of(&cluster, number).await?;
        writers.spawn(|caller| async move { (number, write(caller, client).await) });
    }
    sleep(10 * PAUSE).await;
    cluster.kill(0)?;
    await_leaders("node 1 killed", &cluster, count, &[2, 3]).await?;
    let written = timeout(LEADERS_TIMEOUT, writers.finish()).await?;
    let longest = writers.latency(1.0);
    println!(
        "{busy} busy keyspaces: the longest wait for a put, with its retries, was {longest:.2?}"
    );

    (1..3).try_for_each(|at| cluster.kill(at))?;
    (0..3).try_for_each(|at| cluster.start(at))?;
    await_leaders("all killed and started", &cluster, count, &[1, 2, 3]).await?;
    let (mut lost, mut doubled, mut repeated) = (0, 0, 0);
    for (number, (last, failed)) in written {
        let found = client_of(&cluster, number).await?.get("counter", None).await?;
        lost += usize::from(found.kvs().first().is_none_or(|kv| kv.value() != last.to_be_bytes()));
        doubled += usize::from(found.kvs().iter().any(|kv| kv.version() as u64 > last + failed));
        repeated += failed;
    }
    println!(
        "{lost} keyspaces have lost their last put, {doubled} have one twice; clients repeated {repeated}"
    );
    Ok(lost + doubled == 0)
}

async fn client_of(cluster: &Cluster, number: usize) -> Result<Client, Box<dyn Error>> {
    let endpoint = Endpoint::from_shared(cluster.endpoints()[1 + number / 3 % 2].clone())?;
    Ok(keyspaces::client(endpoint.connect().await?, &keyspaces::name(number)).await?)
}

/// Puts each number until it is acknowledged. Returns the last one, and how many attempts failed.
async fn write(mut caller: Caller, mut client: Client) -> (u64, u64) {
    let (mut counter, mut failed) = (0_u64, 0);
    while caller.next().await {
        counter += 1;
        let value = counter.to_be_bytes();
        while !matches!(timeout(PUT_MAX, client.put("counter", value, None)).await, Ok(Ok(_))) {
            failed += 1;
            sleep(PAUSE / 10).await;
        }
        caller.record(true);
    }
    (counter, failed)
}

/// Waits until node 2 sees every keyspace led by one of `nodes`; prints how long that took, and its memory meanwhile.
async fn await_leaders(
    after: &str,
    cluster: &Cluster,
    count: usize,
    nodes: &[u64],
) -> Result<(), Box<dyn Error>> {
    let (began, process) = (Instant::now(), cluster.process_id(1).ok_or("node 2 does not run")?);
    let mut most = 0.0_f64;
    loop {
        let all = admin::keyspaces(cluster.admin(1)).await.unwrap_or_default();
        let led = all.iter().filter(|one| one.leader.is_some_and(|id| nodes.contains(&id))).count();
        most = most.max(memory_kib(process)? / 1024.0);
        if led == count {
            println!(
                "{after}: all led after {:.1?}; node 2 took {most:.0} MiB at most",
                began.elapsed()
            );
            return Ok(());
        }
        if began.elapsed() > LEADERS_TIMEOUT {
            return Err(format!("{after}: {led} of {count} keyspaces are led").into());
        }
        sleep(POLL_INTERVAL).await;
    }
}
