//! The driver's side: child processes on loopback, and a topic with the ledger of its writes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::sync::mpsc;

use polyraft::NodeId;
use polyraft::certificates::{CertificateAuthority, Validity};
use polyraft::chaos::{Direction, Fault, LinkFault};
use polyraft_harness::layout::ClusterLayout;
use polyraft_harness::process::ChildGuard;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use crate::ledger;
use crate::protocol::{Answer, Mode, Partition, Request, View, Write};
use crate::run::{Outcome, Run, ensure};

const NAME: &str = "topic-checks";
const NODES_MAX: u64 = 6;

/// The zone or datacentre of a node: two nodes are in each.
pub fn site(node: u64) -> &'static str {
    ["a", "b", "c"][(node as usize - 1) / 2]
}

pub struct Cluster<'a> {
    pub run: &'a Run,
    /// Each with the lines of its output.
    children: RefCell<BTreeMap<u64, (ChildGuard, mpsc::Receiver<String>)>>,
    layout: ClusterLayout,
    dir: TempDir,
}

impl<'a> Cluster<'a> {
    /// Runs `scenario` on a new cluster, and keeps its logs if that fails. In `tables`, `SITE` stands for a node's [`site`].
    pub fn with(
        run: &'a Run,
        nodes: u64,
        tables: &str,
        scenario: fn(&Cluster) -> Outcome,
    ) -> Outcome {
        println!("  {nodes} nodes, profile lan {}", tables.replace('\n', " "));
        let dir = TempDir::with_prefix_in(NAME, &run.data_dir)?;
        let mut layout = ClusterLayout::new(dir.path(), NAME, NODES_MAX)?;
        (layout.certs, layout.tables) = (dir.path().into(), tables.into());
        let authority = CertificateAuthority::create(NAME, Validity::default())?;
        authority.save(dir.path())?;
        for node in 1..=NODES_MAX {
            authority.issue(NodeId::new(node))?.save(dir.path())?;
        }
        let cluster = Self { run, children: RefCell::default(), layout, dir };
        let outcome =
            cluster.bootstrap(&Vec::from_iter(1..=nodes)).and_then(|()| scenario(&cluster));
        drop(cluster.children);
        if outcome.is_err() {
            (1..=NODES_MAX).for_each(|node| _ = fs::remove_dir_all(cluster.layout.data_dir(node)));
            println!("  the nodes' logs are in {}", cluster.dir.keep().display());
        }
        outcome
    }

    fn bootstrap(&self, nodes: &[u64]) -> Outcome {
        nodes.iter().try_for_each(|node| self.spawn(*node, nodes))?;
        self.tell(nodes, "", &Request::ReadMetadata)?;
        self.run.wait("a registry replica on every node", || {
            let view = self.view(1)?;
            ensure!(view.open_changes == 0 && view.registry.in_sync == nodes, "{view:?}");
            Ok(())
        })
    }

    fn spawn(&self, node: u64, listed: &[u64]) -> Outcome {
        let config = self.layout.config_file(node);
        let text = self.layout.configuration(node, listed);
        fs::write(&config, text.replace("'SITE'", &format!("'{}'", site(node))))?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("--node").arg(&config).stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(File::create(config.with_extension("log"))?);
        let mut child = ChildGuard::spawn(&mut command)?;
        let output = BufReader::new(child.stdout.take().ok_or("no pipe")?);
        let (sender, lines) = mpsc::sync_channel(1);
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|it| sender.send(it))
        });
        self.children.borrow_mut().insert(node, (child, lines));
        Ok(())
    }

    pub fn add(&self, node: u64) -> Outcome {
        let request = Request::AddNode(node, self.layout.nodes[node as usize - 1].quic.to_string());
        self.run.wait("a node to be added", || self.tell(&[1], "", &request))?;
        self.spawn(node, &[1, node])
    }

    /// By SIGKILL.
    pub fn kill(&self, node: u64) {
        self.children.borrow_mut().remove(&node);
    }

    pub fn nodes(&self) -> Vec<u64> {
        self.children.borrow().keys().copied().collect()
    }

    pub fn nodes_but(&self, away: &[u64]) -> Vec<u64> {
        self.nodes().into_iter().filter(|node| !away.contains(node)).collect()
    }

    pub fn process_id(&self, node: u64) -> u32 {
        self.children.borrow()[&node].0.id()
    }

    pub fn ask<T: DeserializeOwned>(
        &self,
        node: u64,
        topic: &str,
        request: &Request,
    ) -> Outcome<T> {
        let exchange = || -> Outcome<T> {
            ensure!(!self.run.time_left().is_zero(), "the scenario's deadline has passed");
            let (child, lines) = &self.children.borrow()[&node];
            let line = serde_json::to_string(&(topic, request))?;
            writeln!(child.stdin.as_ref().ok_or("no pipe")?, "{line}")?;
            let line = lines.recv_timeout(self.run.time_left()).map_err(|error| match error {
                mpsc::RecvTimeoutError::Timeout => "no answer until the scenario's deadline",
                mpsc::RecvTimeoutError::Disconnected => "the process has exited",
            })?;
            Ok(serde_json::from_str::<Result<T, String>>(&line)??)
        };
        exchange().map_err(|error| format!("node {node}, {request:?}: {error}").into())
    }

    pub fn tell(&self, nodes: &[u64], topic: &str, request: &Request) -> Outcome {
        nodes.iter().try_for_each(|node| self.ask(*node, topic, request))
    }

    /// Without partitions.
    pub fn view(&self, node: u64) -> Outcome<View> {
        self.ask(node, "", &Request::View)
    }

    /// Disturbs both directions between `side` and all other nodes, at the end of `side`.
    pub fn disturb(&self, side: &[u64], set: impl Fn(&mut LinkFault)) -> Outcome {
        self.nodes_but(side).into_iter().try_for_each(|peer| {
            let mut link = LinkFault::new(NodeId::new(peer), Direction::Both);
            set(&mut link);
            self.tell(side, "", &Request::Inject(Fault::Link(link)))
        })
    }

    pub fn cut(&self, side: &[u64]) -> Outcome {
        self.disturb(side, |link| link.cut = true)?;
        self.disturb(&self.nodes_but(side), |link| link.cut = true)
    }

    pub fn heal(&self) -> Outcome {
        self.tell(&self.nodes(), "", &Request::Heal)
    }

    pub fn create(
        &self,
        name: &'static str,
        partitions: u32,
        is_homed: bool,
    ) -> Outcome<Topic<'_>> {
        self.tell(&[1], name, &Request::Create { partitions, is_homed })?;
        Ok(Topic { cluster: self, name, writes: RefCell::default() })
    }
}

pub struct Topic<'a> {
    pub cluster: &'a Cluster<'a>,
    pub name: &'static str,
    writes: RefCell<Vec<Write>>,
}

impl Topic<'_> {
    pub fn view(&self, node: u64) -> Outcome<View> {
        self.cluster.ask(node, self.name, &Request::View)
    }

    /// Fails unless all partitions look right on these nodes.
    pub fn check(&self, nodes: &[u64], is_right: impl Fn(&Partition) -> bool) -> Outcome {
        for node in nodes {
            let mut wrong = self.view(*node)?.partitions;
            wrong.retain(|it| !is_right(it));
            ensure!(wrong.is_empty(), "node {node} sees {} such as {:?}", wrong.len(), wrong[0]);
        }
        Ok(())
    }

    /// Waits until all other nodes see exactly the replicas outside `away` in sync.
    pub fn wait_in_sync(&self, away: &[u64]) -> Outcome {
        let (nodes, what) =
            (self.cluster.nodes_but(away), format!("all but {away:?} to be in sync"));
        self.cluster.run.wait(&what, || self.check(&nodes, |it| it.led.lacks(away)))
    }

    /// Fails unless all replicas are in sync, and no move is under way or planned.
    pub fn check_settled(&self) -> Outcome {
        let view = self.cluster.view(1)?;
        ensure!(view.open_changes == 0, "{view:?}");
        self.check(&self.cluster.nodes(), |it| {
            it.led.is_whole() && it.preferred == Some(it.led.leader)
        })?;
        let moves: usize = self.cluster.ask(1, "", &Request::Plan)?;
        ensure!(moves == 0, "{moves} moves are planned");
        self.cluster.tell(&[1], "", &Request::ReadMetadata)?;
        ensure!(self.cluster.view(1)?.revision == view.revision, "the registry still changes");
        Ok(())
    }

    pub fn settle(&self) -> Outcome {
        self.cluster.run.wait("the topic to settle", || self.check_settled())
    }

    pub fn produce(&self, nodes: &[u64], mode: Mode) -> Outcome {
        let rate = self.cluster.run.size(100, 20);
        println!("  load: {rate} writes/s with {mode:?} on each of the nodes {nodes:?}");
        self.cluster.tell(nodes, self.name, &Request::Produce(mode, rate))
    }

    /// Enters the writes that a request returns into the ledger.
    pub fn record(&self, nodes: &[u64], request: &Request) -> Outcome<Vec<Write>> {
        let mut writes = Vec::new();
        for node in nodes {
            writes.extend(self.cluster.ask::<Vec<Write>>(*node, self.name, request)?);
        }
        self.writes.borrow_mut().extend_from_slice(&writes);
        Ok(writes)
    }

    /// Fails unless every partition acknowledges a write in the end. Returns all attempts.
    pub fn write_all(&self, node: u64, mode: Mode) -> Outcome<Vec<Write>> {
        let writes = self.record(&[node], &Request::WriteAll { mode, retries: true })?;
        for last in writes.chunk_by(|a, b| a.partition == b.partition).filter_map(<[_]>::last) {
            ensure!(last.is_acknowledged(), "waited for every partition to take a write: {last:?}");
        }
        Ok(writes)
    }

    /// Stops the load, which must be this topic's, and compares the ledger with what each node reads.
    pub fn audit(&self) -> Outcome {
        self.record(&self.cluster.nodes(), &Request::Stop)?;
        let writes = self.writes.borrow();
        for node in self.cluster.nodes() {
            let read = || self.cluster.ask(node, self.name, &Request::Contents);
            let contents: Vec<Vec<u64>> = self.cluster.run.wait("reads of all partitions", read)?;
            ledger::audit(&writes, &contents).map_err(|error| format!("node {node}: {error}"))?;
        }
        let (mut acknowledged, mut others) = (0, BTreeMap::new());
        for write in writes.iter() {
            match &write.answer {
                Answer::Acknowledged { .. } => acknowledged += 1,
                Answer::Refused(why) => *others.entry(why.clone()).or_insert(0) += 1,
                other => *others.entry(format!("{other:?}")).or_insert(0) += 1,
            }
        }
        ensure!(acknowledged > 0, "no write was acknowledged: {others:?}");
        println!("  ledger: {acknowledged} acknowledged, none lost or doubled; others: {others:?}");
        Ok(())
    }
}
