//! A stage: one cluster under traffic, on which troubles are set off and ended.
//!
//! ```text
//! Layout ─start→ three processes, traffic ─begin→ trouble … ─end→ as before
//! ```
//!
//! Promise: what a trouble did to processes, certificates and data is undone by its end. Needs the
//! binary's `--chaos`; certificates that expire soon need `openssl`.
//! Not here: what each trouble is ([`crate::trouble`]), and what must be seen of it.

use std::error::Error;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_client::{WatchOptions, WatchStream};
use tokio::task::JoinSet;
use tonic::transport::Endpoint;

use crate::admin;
use crate::kafka_traffic::{Habit, KafkaTraffic};
use crate::keyspaces;
use crate::node_process::{Cluster, Settings, Stopped};
use crate::traffic::{Amount, Traffic};

/// A node that never starts.
const ABSENT: u64 = 9;
/// What lets its bearer inject faults into the nodes of a stage.
const TOKEN: &str = "stage-token-0123456789-0123456789";
/// Bytes that the server may send before the client has read any: HTTP/2's default.
const WINDOW_BYTES: u32 = 65_535;
/// How long each of two processes is paused while the other runs.
const TURN: Duration = Duration::from_millis(300);

/// How a stage's cluster is configured, and what it bears at rest.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    /// The stage's name, which its series carry as the label `cluster`.
    pub name: &'static str,
    /// Keyspaces.
    pub keyspaces: u64,
    /// The profile of timings, by its name.
    pub profile: &'static str,
    /// Further tables of the configuration, as TOML.
    pub tables: &'static str,
    /// Traffic at rest.
    pub traffic: Amount,
    /// Whether it also serves a producer and a consumer of Kafka's.
    pub kafka: bool,
}

/// One cluster that runs.
pub struct Stage {
    // A process that is paused goes on before it is killed.
    pub(crate) paused: Vec<Stopped>,
    /// The cluster.
    pub cluster: Cluster,
    pub(crate) binary: PathBuf,
    pub(crate) dir: PathBuf,
    pub(crate) layout: Layout,
    pub(crate) flood: Option<Traffic>,
    /// A watch whose events nobody takes.
    pub(crate) unread: Option<WatchStream>,
    /// Empty without [`Layout::kafka`].
    brokers: Vec<SocketAddr>,
    _kafka_traffic: KafkaTraffic,
    /// Kafka's clients that misbehave.
    pub(crate) misbehaving: Option<KafkaTraffic>,
    traffic: Option<Traffic>,
    again: JoinSet<()>,
}

impl Stage {
    /// Makes the layout's cluster in the new directory `dir`, starts it, waits until it serves, and puts
    /// it under traffic.
    ///
    /// # Errors
    /// It does not start or serve.
    pub async fn start(
        binary: &Path,
        dir: PathBuf,
        layout: Layout,
    ) -> Result<Self, Box<dyn Error>> {
        std::fs::create_dir_all(&dir)?;
        let groups: Vec<_> = (1..=layout.keyspaces).collect();
        let Layout { profile, tables, .. } = layout;
        let settings = Settings { groups: &groups, profile, tables };
        let mut cluster = Cluster::prepare_with(binary, &dir, settings)?;
        cluster.enable_chaos(TOKEN)?;
        let brokers = if layout.kafka { cluster.enable_kafka()? } else { Vec::new() };
        cluster.start_all().await?;
        let traffic = Some(Traffic::start(cluster.endpoints(), layout.traffic)?);
        Ok(Self {
            paused: Vec::new(),
            cluster,
            binary: binary.to_owned(),
            dir,
            layout,
            flood: None,
            unread: None,
            _kafka_traffic: KafkaTraffic::start(
                &brokers,
                &[Habit::Producer, Habit::Updater, Habit::Consumer],
            ),
            brokers,
            misbehaving: None,
            traffic,
            again: JoinSet::new(),
        })
    }

    /// The stage's name.
    pub fn name(&self) -> &'static str {
        self.layout.name
    }

    /// Requests of the traffic that succeeded so far.
    pub fn answered(&self) -> u64 {
        self.traffic.as_ref().map_or(0, Traffic::answered)
    }

    /// Injects a fault into node `at`, counted from 0.
    ///
    /// # Errors
    /// The node does not answer, or refuses it.
    pub async fn inject(&self, at: usize, fault: &str) -> Result<(), admin::AdminError> {
        admin::inject(self.cluster.admin(at), TOKEN, fault).await
    }

    /// Injects a fault into nodes in turn, over and over, until [`Stage::stop_again`].
    pub(crate) fn inject_again(&mut self, nodes: &[usize], fault: &'static str, pause: Duration) {
        let addresses: Vec<_> = nodes.iter().map(|at| self.cluster.admin(*at).to_owned()).collect();
        self.again.spawn(async move {
            for address in addresses.iter().cycle() {
                // Its actor may be between two incarnations; the next one is not.
                let _ = admin::inject(address, TOKEN, fault).await;
                tokio::time::sleep(pause).await;
            }
        });
    }

    /// Kills the actor of a group that a node leads, on each node in turn, over and over, until
    /// [`Stage::stop_again`]. The leader's next actor campaigns and wins, so every node wins elections.
    pub(crate) fn elect_again(&mut self, pause: Duration) {
        let addresses: Vec<_> = (0..3).map(|at| self.cluster.admin(at).to_owned()).collect();
        self.again.spawn(async move {
            for round in 0..usize::MAX {
                for (node, address) in (1..).zip(&addresses) {
                    // A node that does not answer now does so in the next round.
                    if let Some(group) = led_group(address, node, round).await {
                        let fault = format!(
                            r#"{{"kind":"kill_actor","actor":"group","group":{group},"mode":"panic"}}"#
                        );
                        let _ = admin::inject(address, TOKEN, &fault).await;
                    }
                    tokio::time::sleep(pause).await;
                }
            }
        });
    }

    /// Lets two processes run in turn, never both, until [`Stage::stop_again`].
    pub(crate) fn take_turns(&mut self, one: u32, other: u32) {
        self.again.spawn(async move {
            let mut stopped = Stopped::stop(one);
            for next in [other, one].into_iter().cycle() {
                tokio::time::sleep(TURN).await;
                // Before the one that was paused goes on.
                stopped = Stopped::stop(next);
                if stopped.is_err() {
                    return;
                }
            }
            drop(stopped);
        });
    }

    pub(crate) async fn stop_again(&mut self) {
        self.again.shutdown().await;
    }

    /// Watches every key of the first keyspace on node `at`, and takes no event.
    pub(crate) async fn watch_unread(&mut self, at: usize) -> Result<(), Box<dyn Error>> {
        let address = self.cluster.endpoints()[at].clone();
        // What is on its way to a client that reads nothing stays small.
        let endpoint = Endpoint::from_shared(address)?.initial_stream_window_size(WINDOW_BYTES);
        let mut client = keyspaces::client(endpoint.connect().await?, &keyspaces::name(0)).await?;
        let all = WatchOptions::new().with_all_keys();
        self.unread = Some(client.watch("", Some(all)).await?);
        Ok(())
    }

    /// Starts further clients of Kafka's.
    pub(crate) fn misbehave(&mut self, habits: &[Habit]) {
        self.misbehaving = Some(KafkaTraffic::start(&self.brokers, habits));
    }

    /// Lets a node join that will never start.
    ///
    /// # Errors
    /// The cluster does not answer, or refuses.
    pub async fn expect_node(&self) -> Result<(), admin::AdminError> {
        admin::add_node(self.cluster.admin(0), TOKEN, ABSENT).await
    }

    /// Removes that node.
    ///
    /// # Errors
    /// The cluster does not answer, or refuses.
    pub async fn forget_node(&self) -> Result<(), admin::AdminError> {
        admin::remove_node(self.cluster.admin(0), TOKEN, ABSENT).await
    }

    /// Ends every fault of node `at`.
    ///
    /// # Errors
    /// The node does not answer.
    pub async fn end_faults(&self, at: usize) -> Result<(), admin::AdminError> {
        admin::end_faults(self.cluster.admin(at), TOKEN).await
    }

    /// Ends node `at`'s process, does `change`, and starts it again.
    ///
    /// # Errors
    /// It cannot be ended, changed or started.
    pub(crate) fn restart_with(
        &mut self,
        at: usize,
        change: impl FnOnce(&mut Self) -> Result<(), Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        self.cluster.end(at)?;
        change(self)?;
        Ok(self.cluster.start(at)?)
    }
}

/// One of the groups that `node` leads, another one each round. Groups count from 1, as in [`Stage::start`].
async fn led_group(address: &str, node: u64, round: usize) -> Option<u64> {
    let keyspaces = admin::keyspaces(address).await.ok()?;
    let led = (1..).zip(keyspaces).filter(|(_, keyspace)| keyspace.leader == Some(node));
    let led: Vec<u64> = led.map(|(group, _)| group).collect();
    led.get(round % led.len().max(1)).copied()
}
