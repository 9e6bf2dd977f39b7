//! What watchers and leases cost a cluster, beside etcd on the same machine.
//!
//! ```text
//! streams --binary PATH/polyraft [--etcd etcd] [--watchers 10000] [--leases 10000] [--seconds 5] [--rounds 3]
//! ```
//!
//! Three processes of each system run side by side, and each load goes to one after the other: a machine's speed changes
//! from one minute to the next. The medians of the rounds are printed, of the metrics and of their ratios.
//!
//! Watchers share a hundred streams to node 1, and 64 clients put random ones of their keys. The time counts until every
//! event has arrived. Then leases are granted, left alone, and kept alive as fast as the cluster answers. CPU is that of
//! the three servers.

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use etcd_client::{Client, LeaseGrantOptions, WatchOptions};
use polyraft_etcd_client_tests::arguments::Arguments;
use polyraft_etcd_client_tests::comparison::{median, memory_kib, processor_seconds};
use polyraft_etcd_client_tests::dice::Dice;
use polyraft_etcd_client_tests::endpoints::connect;
use polyraft_etcd_client_tests::etcd_process::EtcdCluster;
use polyraft_etcd_client_tests::node_process::{Cluster, wait_until_serving};
use polyraft_etcd_client_tests::outcome;
use tokio::task::JoinSet;

/// Streams that the watchers share.
const STREAMS: usize = 100;
/// Clients that put, or hold leases.
const CLIENTS: usize = 64;
/// How long the cluster rests.
const REST: Duration = Duration::from_secs(4);
/// Longest that events may take after the last put.
const EVENTS_MAX: Duration = Duration::from_secs(120);
/// What is measured, in this order.
const STEPS: [Step; 7] = [
    Step::Watch { name: "a key each", is_prefix: false, share: 1 },
    Step::Watch { name: "a prefix each", is_prefix: true, share: 1 },
    Step::Watch { name: "100 to a key", is_prefix: false, share: 100 },
    Step::Rest("at rest"),
    Step::Grant,
    Step::Rest("leases at rest"),
    Step::KeepAlive,
];

#[derive(Clone, Copy)]
enum Step {
    /// Events of watchers, of which `share` watch each key or prefix.
    Watch {
        name: &'static str,
        is_prefix: bool,
        share: usize,
    },
    Rest(&'static str),
    Grant,
    KeepAlive,
}

type Fallible<T> = Result<T, Box<dyn Error>>;
/// What was measured, by name.
type Metrics = Vec<(String, f64)>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    outcome::exit_code("streams", run().await)
}

/// What is asked of each system.
#[derive(Clone, Copy)]
struct Load {
    watchers: usize,
    leases: usize,
    length: Duration,
}

async fn run() -> Fallible<bool> {
    let known = ["binary", "etcd", "watchers", "leases", "seconds", "rounds"];
    let arguments = Arguments::parse(std::env::args().skip(1), &known)?;
    let binary = std::path::absolute(arguments.require::<PathBuf>("binary")?)?;
    let etcd = arguments.get_or("etcd", PathBuf::from("etcd"))?;
    let load = Load {
        watchers: arguments.get_or("watchers", 10_000_usize)?.max(1).next_multiple_of(STREAMS),
        leases: arguments.get_or("leases", 10_000)?,
        length: Duration::from_secs(arguments.get_or("seconds", 5)?),
    };
    let mut rounds = Vec::new();
    for _ in 0..arguments.get_or("rounds", 3)?.max(1) {
        let (etcd_dir, own_dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let mut theirs = EtcdCluster::prepare(&etcd, etcd_dir.path())?;
        theirs.start()?;
        let mut ours = Cluster::prepare(&binary, own_dir.path(), &[1])?;
        ours.start_all().await?;
        let mut systems = [
            System::connect(theirs.endpoints(), theirs.process_ids()).await?,
            System::connect(ours.endpoints(), ours.process_ids()).await?,
        ];
        for step in STEPS {
            for system in &mut systems {
                system.measure(step, load).await?;
            }
        }
        rounds.push(systems.map(|system| system.metrics));
    }
    println!("| | etcd | polyraft | ratio | ratio of each round |\n|---|---|---|---|---|");
    for (at, (name, _)) in rounds[0][0].iter().enumerate() {
        let of = |system: usize| rounds.iter().map(move |round| round[system][at].1);
        let ratios = || of(1).zip(of(0)).map(|(ours, theirs)| ours / theirs);
        let (theirs, ours, ratio) = (median(of(0)), median(of(1)), median(ratios()));
        let each: Vec<_> = ratios().map(|ratio| format!("{ratio:.2}")).collect();
        println!("| {name} | {theirs:.1} | {ours:.1} | {ratio:.2} | {} |", each.join(" "));
    }
    Ok(true)
}

/// One of the two clusters, and what was measured of it.
struct System {
    first_node: String,
    processes: Vec<u32>,
    clients: Vec<Client>,
    metrics: Metrics,
}

impl System {
    async fn connect(endpoints: &[String], processes: Vec<u32>) -> Fallible<Self> {
        for endpoint in endpoints {
            wait_until_serving(endpoint).await?;
        }
        let mut clients = Vec::new();
        for endpoint in endpoints.iter().cycle().take(CLIENTS) {
            clients.push(connect(endpoint).await?);
        }
        Ok(Self { first_node: endpoints[0].clone(), processes, clients, metrics: Metrics::new() })
    }

    async fn measure(&mut self, step: Step, load: Load) -> Fallible<()> {
        let Self { processes, clients, .. } = &*self;
        let metrics = match step {
            Step::Watch { name, is_prefix, share } => {
                self.watch(name, is_prefix, share, load).await?
            }
            Step::Rest(name) => vec![(format!("{name}: % of a core"), at_rest(processes).await?)],
            Step::Grant => {
                timed("leases: grants", processes, grant_all(clients, load.leases)).await?
            }
            Step::KeepAlive => {
                timed("leases: keep-alives", processes, keep_alive(clients, load)).await?
            }
        };
        self.metrics.extend(metrics);
        Ok(())
    }

    async fn watch(
        &self,
        name: &str,
        is_prefix: bool,
        share: usize,
        load: Load,
    ) -> Fallible<Metrics> {
        let (at, node) = (self.metrics.len(), self.processes[0]);
        let keys: Arc<[String]> =
            (0..load.watchers / share).map(|n| format!("{at}/{n}/")).collect();
        let (before, received) = (memory_kib(node)?, Arc::default());
        let watched: Vec<_> = keys.iter().flat_map(|key| vec![key; share]).collect();
        let _watchers = watch_all(&self.first_node, &watched, is_prefix, &received).await?;
        let mut metrics = Metrics::new();
        // Later watchers use the memory of these again.
        if at == 0 {
            let each = (memory_kib(node)? - before) / load.watchers as f64;
            metrics.push(("KiB per watcher".into(), each));
        }
        let events = async {
            let puts = put_some(&self.clients, &keys, load.length).await?;
            await_events(&received, puts * share as u64).await
        };
        metrics.extend(timed(&format!("{name}: events"), &self.processes, events).await?);
        Ok(metrics)
    }
}

/// The rate and the cost of `work`, which returns how much it has done.
async fn timed(
    name: &str,
    processes: &[u32],
    work: impl Future<Output = Fallible<u64>>,
) -> Fallible<Metrics> {
    let (before, began) = (processor_seconds(processes)?, Instant::now());
    let done = work.await? as f64;
    let busy = processor_seconds(processes)? - before;
    Ok(vec![
        (format!("{name} per second"), done / began.elapsed().as_secs_f64()),
        (format!("{name}, µs of CPU each"), busy * 1e6 / done),
    ])
}

/// What the processes take while nobody calls, in percent of a core.
async fn at_rest(processes: &[u32]) -> Fallible<f64> {
    // The load leaves some work behind.
    tokio::time::sleep(REST / 2).await;
    let before = processor_seconds(processes)?;
    tokio::time::sleep(REST).await;
    Ok((processor_seconds(processes)? - before) / REST.as_secs_f64() * 100.0)
}

/// Starts a watcher for each of `keys`, and counts their events.
async fn watch_all(
    endpoint: &str,
    keys: &[&String],
    is_prefix: bool,
    received: &Arc<AtomicU64>,
) -> Fallible<JoinSet<()>> {
    let options = || is_prefix.then(|| WatchOptions::new().with_prefix());
    let mut streams = JoinSet::new();
    for number in 0..STREAMS {
        let keys: Vec<&str> =
            keys[number..].iter().step_by(STREAMS).map(|key| key.as_str()).collect();
        let mut stream = connect(endpoint).await?.watch(keys[0], options()).await?;
        for key in &keys[1..] {
            stream.watch(*key, options()).await?;
        }
        let mut created = 1;
        while created < keys.len() {
            let response = stream.message().await?.ok_or("the stream has ended")?;
            created += usize::from(response.created());
        }
        let received = received.clone();
        streams.spawn(async move {
            while let Ok(Some(response)) = stream.message().await {
                received.fetch_add(response.events().len() as u64, Ordering::Relaxed);
            }
        });
    }
    Ok(streams)
}

/// Waits until `count` events have arrived, and returns that.
async fn await_events(received: &AtomicU64, count: u64) -> Fallible<u64> {
    let began = Instant::now();
    while received.load(Ordering::Relaxed) != count {
        if began.elapsed() > EVENTS_MAX {
            return Err(format!("{received:?} events instead of {count}").into());
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(count)
}

/// Runs `work` on all clients at once, each with its number from 1 on, and adds up what they have done.
async fn on_each<F>(clients: &[Client], work: impl Fn(usize, Client) -> F) -> Fallible<u64>
where
    F: Future<Output = Result<u64, etcd_client::Error>> + Send + 'static,
{
    let all: JoinSet<_> =
        (1..).zip(clients).map(|(number, client)| work(number, client.clone())).collect();
    Ok(all.join_all().await.into_iter().sum::<Result<_, _>>()?)
}

/// Puts random ones of the watched keys; returns how many.
async fn put_some(clients: &[Client], keys: &Arc<[String]>, length: Duration) -> Fallible<u64> {
    let began = Instant::now();
    let put = |number, mut client: Client| {
        let (keys, mut dice, mut puts) = (keys.clone(), Dice::new(number as u64), 0);
        async move {
            while began.elapsed() < length {
                let key = &keys[dice.roll(keys.len() as u64) as usize];
                client.put(key.as_str(), vec![b'x'; 100], None).await?;
                puts += 1;
            }
            Ok(puts)
        }
    };
    on_each(clients, put).await
}

/// Grants leases 1 to `count`; returns how many.
async fn grant_all(clients: &[Client], count: usize) -> Fallible<u64> {
    let grant = |number, mut client: Client| async move {
        let ids = (number..=count).step_by(CLIENTS);
        for id in ids.clone() {
            client.lease_grant(3_600, Some(LeaseGrantOptions::new().with_id(id as i64))).await?;
        }
        Ok(ids.count() as u64)
    };
    on_each(clients, grant).await
}

/// Each client keeps one lease alive, again and again; returns how often.
async fn keep_alive(clients: &[Client], load: Load) -> Fallible<u64> {
    let began = Instant::now();
    let keep = |number: usize, mut client: Client| async move {
        let (mut keeper, mut answers) =
            client.lease_keep_alive(number.min(load.leases) as i64).await?;
        let mut kept = 0;
        while began.elapsed() < load.length {
            keeper.keep_alive().await?;
            kept += u64::from(answers.message().await?.is_some_and(|answer| answer.ttl() > 0));
        }
        Ok(kept)
    };
    on_each(clients, keep).await
}
