//! Data that the releases stored are opened, read whole and written to by this version, and gain digests meanwhile.
//!
//! `tests/testdata/f8da836` holds the directories, certificates and configurations of three nodes, written by the
//! binary of commit f8da836. Node 3 was killed while it wrote, so part of its log is only in the redo file.
//! `expected.txt` lists what the keyspaces held then, also at earlier revisions and after a compaction.
//!
//! `tests/testdata/6c851b7` holds the same cluster after the binary of that commit used it further: with a registry,
//! keyspaces that were created, moved and removed at run time, leases, users and compressed entries. `expected.json`
//! has a digest of each keyspace, as the JSON gateway lists it. [`topics_and_backup`] has the release after that.

mod kafka_client;
pub mod kafka_connection;
pub mod kafka_records;
mod topics_and_backup;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::Read;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use polyraft::NodeId;
use polyraft::certificates::{AuthorityDir, Validity};
use polyraft_server::chaos::endpoint::{KeyspaceEndpoint, connection};
use polyraft_server::chaos::nodes::NodeAddresses;
use polyraft_server::proto::etcdserverpb::{PutRequest, RangeRequest};
use serde_json::{Value, json};

use crate::members::settled;
use crate::process::{DEADLINE, POLL, Process, get, polyraft, wait_for};

/// A node's process over the stored directory.
struct Node {
    process: Process,
    addresses: NodeAddresses,
}

impl Node {
    /// Starts node `id` in `dir`, with the stored configuration on `host` instead of 127.0.0.1.
    fn start(dir: &Path, id: u16, host: &str) -> Self {
        let file = dir.join(format!("node-{id}.toml"));
        let stored = std::fs::read_to_string(&file).expect("the archive has it");
        std::fs::write(&file, stored.replace("127.0.0.1", host)).expect("there is room");
        let mut command = polyraft(&["node", "--config"]);
        command.env("POLYRAFT_COMPARE__INTERVAL", "1s");
        let process = Process::start(command.arg(&file).env("RUST_LOG", "warn").current_dir(dir));
        let at = |port: u16| format!("{host}:{port}").parse().expect("an address");
        let (client, admin) = (at(23170 + id), at(23180 + id));
        Self { process, addresses: NodeAddresses { node: id.into(), client, admin } }
    }

    fn keyspace(&self, name: &str) -> KeyspaceEndpoint {
        KeyspaceEndpoint::new(self.addresses.node, &connection(&self.addresses), name)
    }

    /// The first series of a metric.
    fn metric(&self, name: &str) -> Option<u64> {
        let metrics = get(self.addresses.admin, "/metrics").expect("it runs");
        let line = metrics.lines().find(|line| line.starts_with(name))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    /// Waits until every replica here has its digest, and every state file its new checksums.
    fn wait_until_protected(&self) {
        let is_protected = || {
            self.metric("polyraft_cluster_version ") >= Some(12)
                && self.metric("polyraft_groups_without_digest ") == Some(0)
        };
        wait_for("the digests", || is_protected().then_some(()));
    }

    /// What `asked`, `KEYSPACE` or `KEYSPACE@REVISION`, holds, as `expected.txt` has it.
    async fn listing(&self, asked: &str) -> String {
        let (name, revision) = asked.split_once('@').unwrap_or((asked, "0"));
        let range = RangeRequest {
            key: b"\0".as_slice().into(),
            range_end: b"\0".as_slice().into(),
            revision: revision.parse().expect("a revision"),
            ..RangeRequest::default()
        };
        let mut text = format!("= {asked}\n");
        match self.keyspace(name).range(range, DEADLINE).await {
            Ok((last, found)) => {
                if revision == "0" {
                    let _ = writeln!(text, "revision {last}");
                }
                for kv in found.kvs {
                    let value =
                        if kv.value.is_empty() { r"\empty".into() } else { ascii(&kv.value) };
                    let (create, modified) = (kv.create_revision, kv.mod_revision);
                    let key = ascii(&kv.key);
                    let _ = writeln!(text, "{key} {value} {create} {modified} {}", kv.version);
                }
            }
            Err(status) => {
                let _ = writeln!(text, "refused: {}", status.message());
            }
        }
        text
    }

    async fn wait_until_serving(&self) {
        let until = Instant::now() + DEADLINE;
        let asked = RangeRequest { key: b"any".as_slice().into(), ..RangeRequest::default() };
        while let Err(status) = self.keyspace("odd-keys").range(asked.clone(), DEADLINE).await {
            assert!(Instant::now() < until, "node {}: {status}", self.addresses.node);
            tokio::time::sleep(POLL).await;
        }
    }

    fn stop(mut self) {
        let status = self.process.stop();
        assert!(status.success(), "node {} ended with {status}", self.addresses.node);
    }
}

/// Each node, and then each again once it is protected.
fn at_once_and_when_protected(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    nodes.iter().chain(nodes.iter().inspect(|node| node.wait_until_protected()))
}

/// Waits for more comparisons than three rounds have. None may find a difference in what a release has written.
fn assert_replicas_are_equal(nodes: &[Node]) {
    let count = |name: &str| -> u64 {
        nodes.iter().map(|node| node.metric(name).expect("every node counts it")).sum()
    };
    wait_for("comparisons", || (count("polyraft_comparisons_total") > 30).then_some(()));
    assert_eq!(count("polyraft_replica_differences_total"), 0);
}

/// Printable ASCII as it is, other bytes as `\xNN`.
fn ascii(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        match byte {
            b'\\' | b'=' | ..=0x20 | 0x7f.. => write!(text, "\\x{byte:02x}").expect("a string"),
            _ => text.push(char::from(*byte)),
        }
        text
    })
}

fn stored(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/testdata").join(release)
}

fn unpack(release: &str, into: &Path) {
    let archive = std::fs::File::open(stored(release).join("data.tar.zst")).expect("it is there");
    let mut bytes = ruzstd::decoding::StreamingDecoder::new(archive).expect("zstd");
    let mut tar = Command::new("tar")
        .args(["--extract", "--sparse", "--no-same-owner", "--directory"])
        .arg(into)
        .stdin(Stdio::piped())
        .spawn()
        .expect("tar runs");
    let mut input = tar.stdin.take().expect("it is piped");
    std::io::copy(&mut bytes, &mut input).expect("tar reads");
    drop(input);
    assert!(tar.wait().expect("a child").success(), "tar failed");
}

/// A loopback address of one test alone, so that the stored ports are free on it. Process ids have 22 bits.
fn own_host() -> String {
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    let test = TAKEN.fetch_add(1, Ordering::Relaxed);
    assert!(test < 4, "two bits tell the tests of one process apart");
    let [_, a, b, c] = (test << 22 | std::process::id()).to_be_bytes();
    format!("127.{a}.{b}.{c}")
}

/// Goal: whatever the release stored is read back by each node, and the cluster goes on from there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_f8da836_are_read_whole_and_go_on() {
    let (dir, host) = (tempfile::tempdir().expect("a directory"), own_host());
    unpack("f8da836", dir.path());
    let nodes = [1, 2, 3].map(|id| Node::start(dir.path(), id, &host));
    let expected =
        std::fs::read_to_string(stored("f8da836").join("expected.txt")).expect("it is there");
    let asked: Vec<&str> = expected.lines().filter_map(|line| line.strip_prefix("= ")).collect();
    for node in at_once_and_when_protected(&nodes) {
        node.wait_until_serving().await;
        let mut found = String::new();
        for asked in &asked {
            found += &node.listing(asked).await;
        }
        let different = expected.lines().zip(found.lines()).find(|(stored, read)| stored != read);
        assert_eq!(different, None, "node {}: stored, and read", node.addresses.node);
        assert_eq!(found.lines().count(), expected.lines().count(), "node {}", node.addresses.node);
    }
    let put = PutRequest {
        key: b"user/0001".as_slice().into(),
        value: b"new".as_slice().into(),
        ..PutRequest::default()
    };
    nodes[2].keyspace("default").put(put.clone(), DEADLINE).await.expect("a new write");
    let range = RangeRequest { key: put.key, ..RangeRequest::default() };
    let (_, read) = nodes[1].keyspace("default").range(range, DEADLINE).await.expect("a read");
    assert_eq!(read.kvs[0].value, put.value);
    assert_replicas_are_equal(&nodes);
    nodes.into_iter().for_each(Node::stop);
}

/// Goal: `inspect` reads the data of all releases, and tells damage by its exit code. Method: node 3, which was killed.
#[test]
fn data_of_the_releases_are_inspected() {
    for release in ["f8da836", "6c851b7", "52ba7fb"] {
        let dir = tempfile::tempdir().expect("a directory");
        unpack(release, dir.path());
        let data = dir.path().join("data-3");
        let inspect = |args: &[&str]| {
            let output = polyraft(&["inspect"]).arg(&data).args(args).output().expect("it starts");
            let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
            (output.status.code(), text)
        };
        let (code, text) = inspect(&["--verify", "--json", "--group", "odd-keys"]);
        assert_eq!(code, Some(0), "{text}");
        let all: Value = serde_json::from_str(&text).expect("JSON");
        let (log, state) = (&all["groups"][0]["log"], &all["groups"][0]["state"]);
        assert_eq!((&all["node"], &log["voters"]), (&json!(3), &json!([1, 2, 3])));
        assert!(state["rows"].as_u64() > Some(0), "{text}");
        let (code, text) = inspect(&["--group", "odd-keys", "--entry", &log["last"].to_string()]);
        let heading = format!("entry {}, term {}", log["last"], log["last_term"]);
        assert!(code == Some(0) && text.contains(&heading), "{text}");
        assert!(inspect(&["--verify"]).1.ends_with("matches its checksum\n"));
        assert!(inspect(&["--group", "absent"]).1.contains("name or id \"absent\""));
        std::fs::remove_file(data.join("state/data.mdb")).expect("it is there");
        let (code, text) = inspect(&[]);
        assert!(
            code == Some(1) && text.contains("odd-keys") && text.contains("data.mdb is missing"),
            "{text}"
        );
    }
}

/// The configuration of a fourth node, from that of the third; and what the files of all four list.
fn with_fourth(dir: &Path) {
    let listed = "    { id = 3, address = \"127.0.0.1:23163\" },\n";
    let fourth = listed.replace("id = 3", "id = 4").replace("23163", "23164");
    for id in 1..=3 {
        let file = dir.join(format!("node-{id}.toml"));
        let text = std::fs::read_to_string(&file).expect("the archive has it");
        let text = text.replace(listed, &format!("{listed}{fourth}"));
        std::fs::write(&file, &text).expect("there is room");
        let own = ["node_id = ", "data-", "node-", "listen = \"127.0.0.1:2316"];
        let own = own.iter().chain(&["listen = \"127.0.0.1:2317", "listen = \"127.0.0.1:2318"]);
        let text = own.fold(text, |text, own| text.replace(&format!("{own}3"), &format!("{own}4")));
        std::fs::write(dir.join("node-4.toml"), text).expect("there is room");
    }
}

/// Goal: a cluster of the release gets a registry, and a new node a snapshot of all that was stored. Method: the files list a
/// fourth node, and every node has a certificate of a new authority, for the old one's key was not kept.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_the_release_come_to_a_new_node() {
    let (dir, host) = (tempfile::tempdir().expect("a directory"), own_host());
    unpack("f8da836", dir.path());
    with_fourth(dir.path());
    let certs = dir.path().join("certs");
    std::fs::remove_dir_all(&certs).expect("it is there");
    let authority = AuthorityDir::init(&certs, "old-data", Validity::default()).expect("it is new");
    let nodes = [1, 2, 3, 4];
    nodes.iter().for_each(|id| drop(authority.issue(NodeId::new(*id)).expect("it is new")));
    let nodes = nodes.map(|id| Node::start(dir.path(), id as u16, &host));
    let expected =
        std::fs::read_to_string(stored("f8da836").join("expected.txt")).expect("it is there");
    let admin = nodes[3].addresses.admin.to_string();
    for name in ["default", "inventory", "odd-keys"] {
        settled(&admin, name, &[1, 2, 3, 4]).await;
        let found = nodes[3].listing(name).await;
        assert!(expected.contains(&found), "{name}: {found}");
    }
    nodes.into_iter().for_each(Node::stop);
}

/// A client of one keyspace at one node, by the JSON gateway.
struct Gateway<'a> {
    node: &'a Node,
    keyspace: &'a str,
    /// The header with its token, once it has signed in.
    authorization: String,
}

impl<'a> Gateway<'a> {
    /// Signs in as `user` if the keyspace has users.
    fn open(node: &'a Node, keyspace: &'a str, user: &str) -> Self {
        let mut gateway = Self { node, keyspace, authorization: String::new() };
        if keyspace == "guarded" {
            let credentials = json!({ "name": user, "password": format!("{user}-pw") });
            let token = &gateway.call("auth/authenticate", &credentials)["token"];
            let token = token.as_str().expect("a token");
            gateway.authorization = format!("Authorization: {token}\r\n");
        }
        gateway
    }

    /// Repeats a call until it succeeds: the node may still be starting.
    fn call(&self, path: &str, body: &Value) -> Value {
        let (Self { node, keyspace, authorization }, body) = (self, body.to_string());
        let request = format!(
            "POST /v3/{path} HTTP/1.0\r\npolyraft-keyspace: {keyspace}\r\n{authorization}\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        wait_for(&format!("{path} in {keyspace} at node {}", node.addresses.node), || {
            let (mut stream, mut answer) =
                (TcpStream::connect(node.addresses.client).ok()?, String::new());
            stream.set_read_timeout(Some(DEADLINE)).ok()?;
            std::io::Write::write_all(&mut stream, request.as_bytes()).ok()?;
            stream.read_to_string(&mut answer).ok()?;
            let (head, body) = answer.split_once("\r\n\r\n")?;
            head.starts_with("HTTP/1.0 200").then(|| serde_json::from_str(body).expect("JSON"))
        })
    }

    /// What the keyspace holds, as `expected.json` has it.
    fn listing(&self) -> Value {
        let rows = self.call("kv/range", &json!({ "key": "AA==", "range_end": "AA==" }));
        let (mut leases, mut users) = (BTreeMap::new(), BTreeMap::new());
        for lease in list(&self.call("lease/leases", &json!({}))["leases"]) {
            let found = self.call("lease/timetolive", &json!({ "ID": lease["ID"], "keys": true }));
            let mut keys: Vec<_> = list(&found["keys"]).iter().map(string).collect();
            keys.sort();
            leases.insert(string(&lease["ID"]), keys);
        }
        for name in list(&self.call("auth/user/list", &json!({}))["users"]) {
            let user = self.call("auth/user/get", &json!({ "name": name }));
            users.insert(string(name), user["roles"].clone());
        }
        let (revision, rows) = (&rows["header"]["revision"], list(&rows["kvs"]));
        json!({ "revision": revision, "keys": rows.len(), "sha256": digest(rows), "leases": leases, "users": users })
    }
}

/// The gateway leaves empty lists out.
fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn string(value: &Value) -> String {
    value.as_str().expect("a string").to_owned()
}

/// SHA-256 of the rows as JSON, with sorted fields and a space after each comma and colon.
fn digest(rows: &[Value]) -> String {
    let row = |row: &Value| {
        let fields = row.as_object().expect("an object").iter();
        let mut fields: Vec<_> = fields.map(|(name, value)| format!("{name:?}: {value}")).collect();
        fields.sort();
        format!("{{{}}}", fields.join(", "))
    };
    sha256(&format!("[{}]", rows.iter().map(row).collect::<Vec<_>>().join(", ")))
}

fn sha256(text: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

/// Goal: keys, leases and users of a cluster with a registry are read back through each node, and it goes on from there.
#[test]
fn data_of_6c851b7_with_a_registry_leases_and_users_are_read_whole_and_go_on() {
    let (dir, host) = (tempfile::tempdir().expect("a directory"), own_host());
    unpack("6c851b7", dir.path());
    let nodes = [1, 2, 3].map(|id| Node::start(dir.path(), id, &host));
    let expected = std::fs::read(stored("6c851b7").join("expected.json")).expect("it is there");
    let expected: BTreeMap<String, Value> = serde_json::from_slice(&expected).expect("JSON");
    for node in at_once_and_when_protected(&nodes) {
        for (keyspace, stored) in &expected {
            let found = Gateway::open(node, keyspace, "root").listing();
            assert_eq!(found, *stored, "{keyspace} at node {}", node.addresses.node);
        }
    }
    // "app/new", which the user `app` may write.
    let row = json!({ "key": "YXBwL25ldw==" });
    for keyspace in expected.keys() {
        Gateway::open(&nodes[0], keyspace, "app").call("kv/put", &row);
        let found = Gateway::open(&nodes[2], keyspace, "app").call("kv/range", &row);
        assert_eq!(found["count"], "1", "{keyspace}");
    }
    assert_replicas_are_equal(&nodes);
    nodes.into_iter().for_each(Node::stop);
}
