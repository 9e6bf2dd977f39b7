//! The data and the backup of commit 52ba7fb.
//!
//! `tests/testdata/52ba7fb` holds the cluster of 6c851b7, used further: labels, a long key, and Kafka's topics with every
//! codec, deleted records, committed offsets and a user. Writes went on after the backup, so `expected.json` has two listings.
//! The offsets expire after a week, but are served until the first sweep, ten minutes after a start.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use kafka_protocol::records::Record;
use serde_json::{Value, json};

use super::kafka_client::{Client, Partition};
use super::kafka_connection::Connection;
use super::kafka_records::digest;
use super::{Gateway, Node, list, own_host, stored, unpack};
use crate::process::{get, polyraft, wait_for};

const PARTITIONS: [Partition; 5] =
    [("orders", 0), ("orders", 1), ("orders", 2), ("trimmed", 0), ("stamped", 0)];
const SETTINGS: [&str; 3] = ["retention.ms", "segment.bytes", "message.timestamp.type"];
/// How the listing shows that no offset is committed: librdkafka's `RD_KAFKA_OFFSET_INVALID`.
const NO_OFFSET: i64 = -1001;

/// Goal: clients read all that was stored, and write on. Method: first the directories, then the backup in empty nodes.
#[test]
fn data_of_52ba7fb_with_topics_and_their_backup_are_read_whole_and_go_on() {
    let (dir, host) = (tempfile::tempdir().expect("a directory"), own_host());
    let dir = dir.path();
    unpack("52ba7fb", dir);
    let expected = std::fs::read(stored("52ba7fb").join("expected.json")).expect("it is there");
    let expected: Value = serde_json::from_slice(&expected).expect("JSON");
    for (source, is_restored) in [("data", false), ("backup", true)] {
        eprintln!("reading the {source}");
        let nodes = [1, 2, 3].map(|id| Node::start(dir, id, &host));
        let admin = nodes[0].addresses.admin;
        wait_for("all replicas", || get(admin, "/cluster/check").ok());
        cluster_command(dir, admin, &["check", "--wait", "60s"]);
        if is_restored {
            cluster_command(dir, admin, &["restore", "backups"]);
        }
        for node in &nodes {
            assert_keyspaces(node, &expected[source]["keyspaces"], is_restored);
        }
        assert_labels(admin);
        let client = Client { bootstrap: SocketAddr::new(admin.ip(), 23191) };
        assert_topics(&client, &expected[source]["topics"], is_restored);
        assert!(Connection::open(client.bootstrap, "another-password").is_none());
        for node in &nodes {
            node.wait_until_protected();
            assert_keyspaces(node, &expected[source]["keyspaces"], is_restored);
        }
        cluster_command(dir, admin, &["compare"]);
        nodes.into_iter().for_each(Node::stop);
        for id in 1..=3 {
            std::fs::remove_dir_all(dir.join(format!("data-{id}"))).expect("it is there");
        }
    }
}

fn cluster_command(dir: &Path, admin: SocketAddr, words: &[&str]) {
    let mut command = polyraft(&["cluster"]);
    command.args(words).args(["--admin", &admin.to_string(), "--token-file", "destroy.token"]);
    let output = command.current_dir(dir).output().expect("it starts");
    assert!(output.status.success(), "{words:?}: {output:?}");
}

fn assert_keyspaces(node: &Node, expected: &Value, is_restored: bool) {
    for (keyspace, stored) in expected.as_object().expect("an object") {
        let mut found = Gateway::open(node, keyspace, "root").listing();
        if is_restored {
            // A restore makes revisions jump.
            found["revision"] = stored["revision"].clone();
        }
        assert_eq!(found, *stored, "{keyspace} at node {}", node.addresses.node);
    }
}

fn assert_labels(admin: SocketAddr) {
    wait_for("the zones z1, z2 and z3", || {
        let view: Value = serde_json::from_str(&get(admin, "/balance").ok()?).expect("JSON");
        list(&view["nodes"])
            .iter()
            .map(|node| &node["zone"])
            .eq(["z1", "z2", "z3"].iter())
            .then_some(())
    });
}

/// Also appends a record to each partition.
fn assert_topics(client: &Client, expected: &Value, is_restored: bool) {
    let (mut found, mut codecs) = (json!({}), BTreeSet::new());
    for partition @ (topic, index) in PARTITIONS {
        let first = client.first_offset(partition);
        let batches = client.batches(partition, first);
        codecs.extend(batches.iter().map(|batch| batch.compression as u8));
        // The first batch may begin with deleted records.
        let records = batches.into_iter().flat_map(|batch| batch.records);
        let records: Vec<_> = records.skip_while(|record| record.offset < first).collect();
        let committed = client.committed(partition).unwrap_or(NO_OFFSET);
        found[format!("{topic}/{index}")] = json!({
            "first": first, "records": records.len(), "committed": committed, "sha256": digest(&records)
        });
        found[topic] = client.settings(topic, &SETTINGS);
        assert_goes_on(
            client,
            partition,
            records.last().expect("no partition is empty"),
            is_restored,
        );
    }
    assert_eq!(found, *expected);
    assert_eq!(Vec::from_iter(codecs), [0, 1, 2, 3, 4], "none, gzip, snappy, lz4 and zstd");
}

fn assert_goes_on(client: &Client, partition: Partition, last: &Record, is_restored: bool) {
    let timestamp = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as i64;
    let new = Record { value: Some("new".into()), timestamp, ..last.clone() };
    let offset = client.produce(partition, new.clone());
    assert!(offset > last.offset, "{partition:?}");
    assert_eq!(
        offset > last.offset + 1,
        is_restored,
        "only a restore makes the offsets of {partition:?} jump"
    );
    assert_eq!(client.batches(partition, offset)[0].records[0].value, new.value);
}
