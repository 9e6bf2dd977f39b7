//! Goal: the metrics of Kafka's protocol move for their causes.
//! Method: one server, a producer and a consumer group on plain sockets; then its disk stalls, and its map fills.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use polyraft::StorageConfig;
use polyraft::chaos::Fault;
use polyraft_server::etcd::KEYSPACE_METADATA;
use polyraft_server::instance::{Instance, ServerSettings};
use polyraft_server::kafka::KafkaSettings;
use polyraft_server::proto::etcdserverpb::PutRequest;
use polyraft_server::proto::etcdserverpb::kv_client::KvClient;
use polyraft_tests::harness::cluster::{Cluster, DEADLINE, Shape, wait_for};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{Duration, Instant, sleep};

use super::Scraper;
use super::kafka_client::{Client, Member, batch};

const TOPIC: &str = "events";
const GROUP: &str = "readers";

const OF_RECORDS: [&str; 7] = [
    "polyraft_kafka_connections",
    "polyraft_kafka_fetched_bytes_total",
    "polyraft_kafka_log_bytes",
    "polyraft_kafka_produced_bytes_total",
    "polyraft_kafka_produced_records_total",
    "polyraft_kafka_request_duration_seconds",
    "polyraft_kafka_requests_total",
];
const OF_A_GROUP: [&str; 4] = [
    "polyraft_kafka_consumer_groups",
    "polyraft_kafka_consumer_lag_max_records",
    "polyraft_kafka_consumer_lag_records",
    "polyraft_kafka_rebalances_total",
];
const COMPACTED: [(&str, &str); 2] =
    [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "1")];
const OF_A_STALL: [&str; 3] = [
    "polyraft_kafka_compaction_backlog_bytes",
    "polyraft_kafka_compaction_overdue_seconds",
    "polyraft_kafka_retention_overdue_seconds",
];
const OF_MISTAKES: [&str; 2] =
    ["polyraft_kafka_connections_closed_total", "polyraft_kafka_errors_total"];

pub(crate) async fn disturb(scraper: &mut Scraper) {
    let storage = StorageConfig { state_map_bytes: 48 << 20, ..StorageConfig::default() };
    let shape = Shape::new(1, 1).storage(storage).with_chaos();
    // It only makes the configuration.
    let cluster = Cluster::prepare(shape, Arc::new(|_, _| unreachable!("it starts no node"))).await;
    let server =
        Instance::start(cluster.config(1), settings(), scraper.metrics.clone(), None, None);
    let server = server.await.expect("its ports are free");
    let broker = server.kafka_address().expect("it is configured");
    scraper.scrape();
    let mut client = produce(broker, TOPIC, &[]).await;
    client.fetch(TOPIC, 0).await.expect("it has records");
    scraper.expect("records", &OF_RECORDS).await;
    client.fetch(TOPIC, i64::MAX).await.expect_err("an offset beyond the end");
    let mut other = TcpStream::connect(broker).await.expect("it listens");
    other.write_i32(i32::MAX).await.expect("a request's length");
    scraper.expect("a client's mistakes", &OF_MISTAKES).await;
    lag_behind(broker, scraper).await;
    let begin = || async move {
        Client::connect(broker).await.ok()?.begin_transaction("open", TOPIC).await.ok()
    };
    wait_for(DEADLINE, "an open transaction", begin).await;
    scraper.expect("an open transaction", &["polyraft_kafka_transaction_oldest_seconds"]).await;
    produce(broker, "table", &COMPACTED).await;
    scraper.expect("replaced records", &["polyraft_kafka_compaction_removed_bytes_total"]).await;
    stall_retention(&server, broker, scraper).await;
    fill_the_map(&server, scraper).await;
    server.stop_with_peers().await;
}

fn settings() -> ServerSettings {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let (mut server, mut kafka) = (ServerSettings::default(), KafkaSettings::default());
    (kafka.listen, kafka.group_initial_delay) = (any, Duration::ZERO);
    (server.client_listen, server.admin_listen, server.kafka) = (any, any, Some(kafka));
    server
}

/// Creates a topic, and returns once it has a batch.
async fn produce(broker: SocketAddr, topic: &str, settings: &[(&str, &str)]) -> Client {
    let attempt = || async move {
        let mut client = Client::connect(broker).await.ok()?;
        client.create_topic(topic, settings).await.ok()?;
        client.produce(topic, &batch()).await.ok().map(|_| client)
    };
    wait_for(DEADLINE, "an acknowledged batch", attempt).await
}

/// A member stays at offset 0 until the lag has been measured.
async fn lag_behind(broker: SocketAddr, scraper: &mut Scraper) {
    let consume = async || {
        let (mut client, mut member) = (Client::connect(broker).await?, Member::of(GROUP));
        client.look_up(GROUP).await?;
        client.join(&mut member, TOPIC).await?;
        client.sync(&member).await?;
        while client.commit(&member, TOPIC, 0).await.is_ok() {
            sleep(Duration::from_millis(200)).await;
        }
        std::io::Result::Ok(())
    };
    let consume_again = async {
        loop {
            // The coordinator may still be loading.
            let _ = consume().await;
            sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        () = scraper.expect("a group that lags", &OF_A_GROUP) => {}
        () = consume_again => {}
    }
}

/// A batch expires, and another becomes due for compaction, while nothing can be committed.
async fn stall_retention(server: &Instance, broker: SocketAddr, scraper: &mut Scraper) {
    produce(broker, "brief", &[("retention.ms", "5000")]).await;
    let lagged = [COMPACTED[0], ("segment.ms", "1"), ("min.compaction.lag.ms", "5000")];
    let mut client = produce(broker, "lagged", &lagged).await;
    sleep(Duration::from_millis(10)).await;
    client.produce("lagged", &batch()).await.expect("it closes the first segment");
    let chaos = server.node().chaos().expect("the shape has it");
    let stall = Fault::from_json(br#"{"kind":"disk","store":"log","stall":true}"#);
    let id = chaos.inject(stall.expect("a good fault")).expect("it keeps every rule");
    scraper.expect("a stalled disk", &OF_A_STALL).await;
    chaos.end(id).expect("it was injected");
}

/// A node that is short of space takes no records either.
async fn fill_the_map(server: &Instance, scraper: &mut Scraper) {
    let writer = KvClient::connect(format!("http://{}", server.client_address())).await;
    let mut writer = writer.expect("it listens");
    let (value, mut until) = (Bytes::from(vec![0; 1 << 19]), Instant::now() + DEADLINE);
    while !server.node().is_short_of_space() {
        let put = PutRequest { key: "a".into(), value: value.clone(), ..Default::default() };
        let mut request = tonic::Request::new(put);
        request.metadata_mut().insert(KEYSPACE_METADATA, "g1".parse().expect("a plain name"));
        match writer.put(request).await {
            Ok(_) => until = Instant::now() + DEADLINE,
            Err(status) => assert!(Instant::now() < until, "the map does not fill: {status}"),
        }
    }
    scraper.expect("a full map", &["polyraft_kafka_disk_full"]).await;
}
