//! `polyraft dev`: a whole cluster in one process.
//!
//! Node `i`, from 0, serves clients on `client-port + 100·i`, peers (QUIC) on the port after it, and
//! its admin interface on the one after that. Kafka's clients get free ports.
//! Everything listens on the loopback interface alone.

use std::fmt::Write;
use std::io::IsTerminal;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use polyraft::{ClusterConfig, GroupId, GroupSpec, NodeConfig, NodeId, Profile, TlsPaths};
use polyraft_etcd::DEFAULT_KEYSPACE;
use polyraft_kafka::KafkaSettings;
use polyraft_service::node_command::{ChaosArgs, StopSignals};
use polyraft_service::otlp::Otlp;
use polyraft_service::process::output::{complain, say};

use crate::access_token::AccessToken;
use crate::commands::dev_data::{DEV_CLUSTER, DevData, DevShape};
use crate::commands::error::CommandError;
use crate::instance::{Instance, InstanceError, ServerSettings, install_metrics};
use crate::report::{GroupReport, NodeReport};

/// Ports between one node and the next.
const PORTS_PER_NODE: u32 = 100;
/// etcd's usual port, and Kafka's.
const ETCD_PORT: u16 = 2379;
const KAFKA_PORT: u16 = 9092;
/// Between two polls of the nodes while the cluster forms.
const FORMATION_POLL: Duration = Duration::from_millis(25);

/// Arguments of `polyraft dev`.
#[derive(Debug, Args)]
pub struct DevArgs {
    /// Nodes of the cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: u64,
    /// Keyspaces: `default`, then `ks-01`, `ks-02` and so on.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    keyspaces: u64,
    /// Where the cluster keeps its certificates and data.
    #[arg(long, default_value = "./polyraft-data")]
    data_dir: PathBuf,
    /// The first node's etcd port.
    #[arg(long, default_value_t = ETCD_PORT, value_parser = clap::value_parser!(u16).range(1..))]
    client_port: u16,
    /// The first node's Kafka port; the others follow at distances of 100. Default: free ports, from 9092 on unless
    /// `--client-port` is changed.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    kafka_port: Option<u16>,
    #[command(flatten)]
    chaos: ChaosArgs,
}

/// The addresses of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ports {
    node: NodeId,
    client: SocketAddr,
    quic: SocketAddr,
    admin: SocketAddr,
    /// `None`: any that is free.
    kafka: Option<SocketAddr>,
}

impl Ports {
    /// Finds out whether the node can have them.
    fn check_free(&self) -> Result<(), CommandError> {
        let taken = |address, bound: std::io::Result<()>| {
            let node = self.node.get();
            bound.map_err(|source| CommandError::PortTaken { node, address, source })
        };
        taken(self.client, TcpListener::bind(self.client).map(drop))?;
        taken(self.quic, UdpSocket::bind(self.quic).map(drop))?;
        self.kafka
            .iter()
            .try_for_each(|kafka| taken(*kafka, TcpListener::bind(kafka).map(drop)))?;
        taken(self.admin, TcpListener::bind(self.admin).map(drop))
    }
}

pub(crate) async fn run(args: DevArgs) -> Result<(), CommandError> {
    let mut signals = StopSignals::new().map_err(CommandError::Signals)?;
    let mut ports = ports(args.nodes, args.client_port, args.kafka_port)?;
    ports.iter().try_for_each(Ports::check_free)?;
    let token = args.chaos.token()?;
    let otlp = Otlp::from_env()?;
    // Last of what can be refused: a directory once made takes no other numbers.
    let shape = DevShape { nodes: args.nodes, keyspaces: args.keyspaces };
    let data = DevData::open(&args.data_dir, shape)?;
    let instances = start_all(&ports, &data, args.keyspaces, token, otlp.as_ref()).await?;
    ports.iter_mut().zip(&instances).for_each(|(own, it)| own.kafka = it.kafka_address());
    let formed = tokio::select! {
        () = formation(&instances) => true,
        () = signals.next() => false,
    };
    if formed {
        let banner = banner(&ports, &args, &program());
        // A stalled terminal does not keep the cluster from stopping.
        std::thread::spawn(move || say(&banner));
        signals.next().await;
    }
    complain("stopping; Ctrl-C again forces it");
    signals.force_from_now_on();
    stop_all(instances).await;
    if let Some(otlp) = otlp {
        otlp.stop().await;
    }
    Ok(())
}

fn ports(
    nodes: u64,
    client_port: u16,
    kafka_port: Option<u16>,
) -> Result<Vec<Ports>, CommandError> {
    (0..nodes)
        .map(|i| {
            let node = i + 1;
            let after = |first: u16, offset: u32| {
                let port = u32::from(first) + PORTS_PER_NODE * i as u32 + offset;
                u16::try_from(port)
                    .map(|port| SocketAddr::from(([127, 0, 0, 1], port)))
                    .map_err(|_| CommandError::Port { node, port })
            };
            let (at, kafka) = (
                |offset| after(client_port, offset),
                kafka_port.map(|it| after(it, 0)).transpose()?,
            );
            Ok(Ports {
                node: NodeId::new(node),
                client: at(0)?,
                quic: at(1)?,
                admin: at(2)?,
                kafka,
            })
        })
        .collect()
}

/// `default`, `ks-01`, `ks-02`, …
fn keyspace_name(i: u64) -> String {
    if i == 0 { DEFAULT_KEYSPACE.to_owned() } else { format!("ks-{i:02}") }
}

async fn start_all(
    ports: &[Ports],
    data: &DevData,
    keyspaces: u64,
    chaos_token: Option<AccessToken>,
    otlp: Option<&Otlp>,
) -> Result<Vec<Instance>, CommandError> {
    let metrics = install_metrics()?;
    let mut instances = Vec::with_capacity(ports.len());
    for own in ports {
        let start = async |kafka| {
            let (config, server) =
                (node_config(ports, own, data, keyspaces)?, settings(ports, own, kafka));
            Instance::start(config, server, metrics.clone(), chaos_token.clone(), otlp).await
        };
        let kafka = own.kafka.unwrap_or_else(|| free_kafka_address(ports));
        let started = match start(kafka).await {
            // Another process was faster.
            Err(InstanceError::Listen { address, .. })
                if own.kafka.is_none() && address == kafka =>
            {
                start(SocketAddr::new(kafka.ip(), 0)).await
            }
            started => started,
        };
        match started {
            Ok(instance) => instances.push(instance),
            Err(error) => {
                stop_all(instances).await;
                return Err(error.into());
            }
        }
    }
    Ok(instances)
}

/// A cluster beside the usual one leaves the usual ports to that.
fn free_kafka_address(ports: &[Ports]) -> SocketAddr {
    let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
    let is_usual = ports[0].client.port() == ETCD_PORT;
    let mut candidates = (KAFKA_PORT..KAFKA_PORT + 100).map(at);
    candidates.find(|it| is_usual && TcpListener::bind(it).is_ok()).unwrap_or(at(0))
}

fn settings(ports: &[Ports], own: &Ports, kafka_listen: SocketAddr) -> ServerSettings {
    let urls = ports.iter().map(|p| (p.node.to_string(), format!("http://{}", p.client)));
    let mut kafka = KafkaSettings::default();
    kafka.listen = kafka_listen;
    ServerSettings {
        client_listen: own.client,
        admin_listen: own.admin,
        client_urls: urls.collect(),
        kafka: Some(kafka),
        ..ServerSettings::default()
    }
}

fn node_config(
    ports: &[Ports],
    own: &Ports,
    data: &DevData,
    keyspaces: u64,
) -> Result<NodeConfig, InstanceError> {
    let mut cluster = ClusterConfig::builder(DEV_CLUSTER).profile(Profile::Dev);
    for peer in ports {
        cluster = cluster.node(peer.node, peer.quic.to_string());
    }
    for i in 0..keyspaces {
        cluster = cluster.group(GroupSpec::new(GroupId::new(i + 1), keyspace_name(i)));
    }
    Ok(NodeConfig::builder()
        .cluster(cluster)
        .node_id(own.node)
        .data_dir(data.node(own.node))
        .listen(own.quic)
        .tls(TlsPaths::in_dir(&data.certificates(), own.node))
        .build()?)
}

/// Nodes stop together: one that stops alone would only move its leaders to the next to stop.
async fn stop_all(instances: Vec<Instance>) {
    let mut stopping: tokio::task::JoinSet<()> =
        instances.into_iter().map(Instance::stop_with_peers).collect();
    while stopping.join_next().await.is_some() {}
}

/// Resolves when every group is ready on every node; shows how far it is on a terminal.
async fn formation(instances: &[Instance]) {
    let expected: usize = instances.iter().map(Instance::groups_expected).sum();
    let bar = progress_bar(expected as u64);
    loop {
        let ready = instances.iter().map(ready_groups).sum::<usize>();
        bar.set_position(ready as u64);
        if ready >= expected {
            bar.finish_and_clear();
            return;
        }
        tokio::time::sleep(FORMATION_POLL).await;
    }
}

fn ready_groups(instance: &Instance) -> usize {
    let report = NodeReport::from(instance.node().status());
    report.groups.iter().filter(|group| GroupReport::unready(group).is_none()).count()
}

fn progress_bar(replicas: u64) -> ProgressBar {
    let target = if std::io::stderr().is_terminal() {
        ProgressDrawTarget::stderr()
    } else {
        ProgressDrawTarget::hidden()
    };
    let style = ProgressStyle::with_template("forming {bar:30} {pos}/{len} replicas {elapsed}")
        .expect("the template is a constant that parses");
    ProgressBar::with_draw_target(Some(replicas), target).with_style(style)
}

/// This program, as a shell in the same folder finds it.
fn program() -> String {
    let name = std::env::args_os().next().unwrap_or_default().to_string_lossy().into_owned();
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+".contains(c);
    if name.is_empty() || name.chars().all(is_plain) {
        return name;
    }
    format!("'{}'", name.replace('\'', r"'\''"))
}

fn banner(ports: &[Ports], args: &DevArgs, program: &str) -> String {
    let mut text = format!(
        "\npolyraft dev: {} nodes, {} keyspaces, data in {}\n\n",
        args.nodes,
        args.keyspaces,
        args.data_dir.display()
    );
    let kafka = |p: &Ports| p.kafka.map(|address| address.to_string()).unwrap_or_default();
    for p in ports {
        let _ = writeln!(
            text,
            "  node {}   etcd http://{}   admin http://{}   quic {}/udp   kafka {}",
            p.node,
            p.client,
            p.admin,
            p.quic,
            kafka(p)
        );
    }
    let all: Vec<_> = ports.iter().map(|p| p.client.to_string()).collect();
    let (first, last) = (&ports[0], &ports[ports.len() - 1]);
    let _ = write!(
        text,
        "
  try   export ETCDCTL_API=3
        etcdctl --endpoints {first} put hello world
        etcdctl --endpoints {last} get hello
        etcdctl --endpoints {all} endpoint status -w table
        echo hello | kcat -b {kafka} -t greetings -P && kcat -b {kafka} -t greetings -C -e
        curl http://{admin}/readyz
        a browser at http://{admin}/ for the console
        {program} status --admin http://{admin}/

  etcd's clients choose a keyspace by the gRPC metadata `polyraft-keyspace`; these use `default`.
  Ctrl-C stops the cluster; starting again continues it.
",
        first = first.client,
        last = last.client,
        all = all.join(","),
        admin = first.admin,
        kafka = kafka(first),
    );
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_has_three_ports_of_its_own() {
        let ports = ports(3, 2379, None).unwrap();
        let numbers: Vec<_> =
            ports.iter().map(|p| (p.client.port(), p.quic.port(), p.admin.port())).collect();
        assert_eq!(numbers, [(2379, 2380, 2381), (2479, 2480, 2481), (2579, 2580, 2581)]);
    }

    #[test]
    fn ports_past_the_last_are_refused() {
        assert!(ports(1, 65533, None).is_ok());
        let error = ports(1, 65534, None).unwrap_err().to_string();
        assert!(error.contains("node 1") && error.contains("65536"), "{error}");
        assert!(ports(3, 65500, None).is_err() && ports(3, 2379, Some(65500)).is_err());
    }

    #[test]
    fn sixteen_keyspaces_end_with_ks_15() {
        let names: Vec<_> = (0..16).map(keyspace_name).collect();
        assert_eq!((names[0].as_str(), names[1].as_str()), ("default", "ks-01"));
        assert_eq!(names[15], "ks-15");
    }

    #[test]
    fn the_banner_fits_a_screen_and_names_every_node() {
        let args = DevArgs {
            nodes: 3,
            keyspaces: 16,
            data_dir: "./polyraft-data".into(),
            client_port: 2379,
            kafka_port: None,
            chaos: ChaosArgs::default(),
        };
        let text = banner(&ports(3, 2379, Some(9092)).unwrap(), &args, "target/release/polyraft");
        assert!(text.lines().count() <= 24, "{text}");
        for address in [
            "127.0.0.1:2379",
            "127.0.0.1:2481",
            "127.0.0.1:2580",
            "http://127.0.0.1:2381/ for",
            "kcat -b 127.0.0.1:9092",
        ] {
            assert!(text.contains(address), "{text}");
        }
    }
}
