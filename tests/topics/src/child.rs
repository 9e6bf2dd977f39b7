//! A node in a child process. It answers one request at a time, and exits when its input closes.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant, SystemTime};

use polyraft::chaos::Fault;
use polyraft::{
    Ack, GroupHandle, GroupId, Leadership, Node, NodeConfig, NodeId, ProposeError, REGISTRY_GROUP,
    Spread, TopicSpec,
};
use polyraft_harness::load::{Driver, Pace};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::ledger::{Ledger, SERVER};
use crate::protocol::{Answer, Led, Mode, Partition, Request, Sighting, View, Write};
use crate::run::{Outcome, WAIT_MAX};

const CALLS_AT_ONCE: usize = 512;
/// The id of the next write. Its high bits are the node's.
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

pub fn serve(config: &Path) -> Outcome {
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let config = NodeConfig::from_toml_file(config)?.with_chaos();
    let (id, runtime) = (config.node_id().get(), tokio::runtime::Runtime::new()?);
    NEXT_ID.store(id << 32, Relaxed);
    let node =
        runtime.block_on(Node::start(config, move |_| Box::new(Ledger { node: id, bytes: 0 })))?;
    let load = Driver::new(Pace::Unpaced);
    let mut child = Child { node, load, writes: mpsc::channel(), sightings: mpsc::channel() };
    for line in std::io::stdin().lines() {
        let (topic, request): (String, Request) = serde_json::from_str(&line?)?;
        let answer = runtime.block_on(child.answer(&topic, request));
        println!("{}", serde_json::to_string(&answer.map_err(|error| error.to_string()))?);
    }
    std::process::exit(0)
}

struct Child {
    node: Node,
    load: Driver,
    writes: (mpsc::Sender<Write>, mpsc::Receiver<Write>),
    sightings: (mpsc::Sender<Sighting>, mpsc::Receiver<Sighting>),
}

impl Child {
    async fn answer(&mut self, topic: &str, request: Request) -> Outcome<Value> {
        let (node, chaos) = (&self.node, self.node.chaos().ok_or("no chaos")?);
        match request {
            Request::ReadMetadata => drop(node.read_metadata().await?),
            Request::AddNode(id, address) => node.add_node(NodeId::new(id), address).await?,
            Request::Create { partitions, is_homed } => {
                let mut spread = Spread::voters(3);
                if is_homed {
                    spread = spread
                        .voters_in("a", 2)
                        .voters_in("b", 1)
                        .learners_in("c", 1)
                        .leader_in("a");
                }
                let spec = TopicSpec::new(topic, "ledger").partitions(partitions).spread(spread);
                node.create_topic(spec).await?;
            }
            Request::Delete => {
                let topic = node.metadata().topic(topic).cloned().ok_or("no such topic")?;
                node.delete_topic(topic.id(), topic.epoch()).await?;
            }
            Request::View => return Ok(json!(self.view(topic)?)),
            Request::Plan => return Ok(json!(node.plan_balance().await?.moves.len())),
            Request::Move(moves) => {
                let calls =
                    moves.into_iter().map(|(group, to)| move_leader(node.clone(), group, to));
                return Ok(join(calls).await?.into_iter().flatten().collect());
            }
            Request::Watch => {
                for group in self.partitions(topic)? {
                    tokio::spawn(watch(group, self.sightings.0.clone()));
                }
            }
            Request::Sightings => return Ok(json!(Vec::from_iter(self.sightings.1.try_iter()))),
            Request::WriteAll { mode, retries } => {
                let until = Instant::now() + WAIT_MAX * u32::from(retries);
                let groups = self.partitions(topic)?.into_iter().enumerate();
                let calls = groups.map(|(at, group)| write_until(group, at, mode, until));
                return Ok(json!(join(calls).await?.concat()));
            }
            Request::Produce(mode, rate) => self.produce(self.partitions(topic)?, mode, rate),
            Request::Stop => {
                std::mem::replace(&mut self.load, Driver::new(Pace::Unpaced)).finish().await;
                return Ok(json!(Vec::from_iter(self.writes.1.try_iter())));
            }
            Request::Contents => return Ok(json!(self.read_all(topic, false).await?)),
            Request::Servers => return Ok(json!(self.read_all(topic, true).await?.concat())),
            Request::Inject(fault) => _ = chaos.inject(fault)?,
            Request::Heal => {
                for record in chaos.faults() {
                    if matches!(record.fault, Fault::Link(link) if link.cut) {
                        chaos.end(record.id)?;
                    }
                }
            }
        }
        Ok(Value::Null)
    }

    /// The empty name has no partitions.
    fn partitions(&self, topic: &str) -> Outcome<Vec<GroupHandle>> {
        if topic.is_empty() {
            return Ok(Vec::new());
        }
        let metadata = self.node.metadata();
        let topic = metadata.topic(topic).ok_or("no such topic")?;
        let handles = (0..topic.partitions()).map(|index| self.node.partition(topic, index));
        Ok(handles.collect::<Option<_>>().ok_or("a partition has no handle")?)
    }

    fn view(&self, topic: &str) -> Outcome<View> {
        let metadata = self.node.metadata();
        let partition = |group: &GroupHandle| Partition {
            group: group.id().get(),
            led: led(group.leadership().as_deref()),
            preferred: metadata.assignment(group.id()).and_then(|it| it.leader).map(NodeId::get),
            commit: group.status().commit.get(),
            persisted: if group.is_here() { group.status().persisted.get() } else { 0 },
        };
        Ok(View {
            revision: metadata.revision(),
            open_changes: metadata.open_changes(),
            replicas: self.node.groups().len(),
            registry: led(self.node.leadership(REGISTRY_GROUP).as_deref()),
            partitions: self.partitions(topic)?.iter().map(partition).collect(),
        })
    }

    fn produce(&mut self, groups: Vec<GroupHandle>, mode: Mode, rate: u32) {
        let first = self.node.id().get() as usize * groups.len() / 3;
        let writes = self.writes.0.clone();
        let call = move |number: u64, _| {
            let at = (first + number as usize) % groups.len();
            let (group, writes) = (groups[at].clone(), writes.clone());
            async move { drop(writes.send(write(&group, at, mode).await)) }
        };
        self.load.spawn(|caller| caller.open_loop(Duration::from_secs(1) / rate, call));
    }

    async fn read_all(&self, topic: &str, asks_server: bool) -> Outcome<Vec<Vec<u64>>> {
        let read = |group: GroupHandle| async move {
            let ids =
                if asks_server { group.read_stale(SERVER).await } else { group.read("").await };
            Ok(ids?.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect())
        };
        join(self.partitions(topic)?.into_iter().map(read)).await?.into_iter().collect()
    }
}

/// Runs the calls concurrently, and returns their results in order.
async fn join<T: Send + 'static>(
    calls: impl Iterator<Item = impl Future<Output = T> + Send + 'static>,
) -> Outcome<Vec<T>> {
    let (permits, mut tasks) = (Arc::new(Semaphore::new(CALLS_AT_ONCE)), Vec::new());
    for call in calls {
        let (permit, call) = (permits.clone().acquire_owned().await?, Box::pin(call));
        tasks.push(tokio::spawn(async move {
            let _permit = permit;
            call.await
        }));
    }
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await?);
    }
    Ok(results)
}

async fn move_leader(node: Node, group: u64, to: u64) -> Option<String> {
    node.move_leader(GroupId::new(group), NodeId::new(to)).await.err().map(|it| it.to_string())
}

async fn write(group: &GroupHandle, partition: usize, mode: Mode) -> Write {
    let group = group.with_ack(match mode {
        Mode::Quorum => Ack::Quorum,
        Mode::AllInSync => Ack::AllInSync,
        Mode::Datacenters(count) => Ack::Datacenters(count),
    });
    let (id, began, timer) = (NEXT_ID.fetch_add(1, Relaxed), SystemTime::now(), Instant::now());
    let answer = match group.propose(id.to_be_bytes().to_vec()).await {
        Ok(applied) => Answer::Acknowledged { index: applied.index.get() },
        Err(ProposeError::NotReplicated { .. }) => Answer::NotReplicated,
        Err(ProposeError::NotEnoughReplicas { .. }) => Answer::NotEnoughReplicas,
        Err(error) if error.may_have_committed() => Answer::Unknown,
        Err(error) => Answer::Refused(error.as_str().into()),
    };
    Write { id, partition, mode, began, took: timer.elapsed(), answer }
}

async fn write_until(group: GroupHandle, at: usize, mode: Mode, until: Instant) -> Vec<Write> {
    let mut writes = vec![write(&group, at, mode).await];
    while !writes.iter().any(Write::is_acknowledged) && Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(100)).await;
        writes.push(write(&group, at, mode).await);
    }
    writes
}

async fn watch(group: GroupHandle, sightings: mpsc::Sender<Sighting>) {
    let mut known = group.leadership();
    loop {
        known = group.leadership_changed(known.as_deref()).await;
        let (at, led) = (SystemTime::now(), led(known.as_deref()));
        let _ = sightings.send(Sighting { group: group.id().get(), at, led });
    }
}

fn led(report: Option<&Leadership>) -> Led {
    let Some(report) = report else { return Led::default() };
    let nodes = || report.replicas.iter().map(|it| it.node);
    Led {
        leader: report.leader.get(),
        term: report.term.get(),
        members: nodes().map(NodeId::get).collect(),
        in_sync: nodes().filter(|node| report.is_in_sync(*node)).map(NodeId::get).collect(),
    }
}
