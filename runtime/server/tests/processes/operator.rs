//! An operator's commands against real processes: what is refused, what a wait says, and what status and clients are told.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Instant;

use polyraft_server::admin_client::{self, Authorized};
use polyraft_server::chaos::endpoint::connection;
use polyraft_server::proto::etcdserverpb::RangeRequest;
use polyraft_server::proto::v3electionpb::LeaderRequest;
use polyraft_server::proto::v3electionpb::election_client::ElectionClient;
use tonic::Code;

use polyraft_server::cluster_report::ClusterRemoval;

use crate::cluster::{Cluster, TOKEN};
use crate::process::{DEADLINE, POLL, Process, polyraft, wait_for};

impl Cluster {
    /// Nodes 1 to 3, with all of their replicas.
    pub fn of_three() -> Self {
        let mut cluster = Self::new();
        (1..=3).for_each(|node| cluster.start(node, &[1, 2, 3]));
        cluster.succeeds(1, "cluster status", "cluster version 16");
        cluster.succeeds(1, "cluster check --wait", "every group has all of its replicas");
        cluster
    }

    pub fn admin(&self, node: u64) -> String {
        self.nodes[node as usize - 1].admin.to_string()
    }

    /// A command line for a node, to be started.
    pub fn line(&self, node: u64, line: &str) -> Command {
        let mut command = polyraft(&line.split(' ').collect::<Vec<_>>());
        command.args(["--admin", &self.admin(node), "--token-file"]).arg(self.path("token"));
        command
    }

    /// Repeats a command until it ends in this way and says `part`. Returns all that it said.
    #[track_caller]
    fn ends(&self, node: u64, line: &str, is_success: bool, part: &str) -> String {
        let until = Instant::now() + 2 * DEADLINE;
        loop {
            let output = self.line(node, line).output().expect("it runs");
            let said =
                String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            assert!(!said.contains(&u64::MAX.to_string()), "{line}: {said}");
            if output.status.success() == is_success && said.contains(part) {
                return said;
            }
            assert!(Instant::now() < until, "{line}: {}: {said}", output.status);
            #[expect(clippy::disallowed_methods, reason = "polls the state")]
            std::thread::sleep(10 * POLL);
        }
    }

    #[track_caller]
    pub fn succeeds(&self, node: u64, line: &str, part: &str) -> String {
        self.ends(node, line, true, part)
    }

    #[track_caller]
    pub fn fails(&self, node: u64, line: &str, part: &str) -> String {
        self.ends(node, line, false, part)
    }

    /// Creates a keyspace, and waits until it serves. Unlike a single name, a list may be repeated.
    #[track_caller]
    pub fn with_keyspace(&self, name: &str, nodes: &str) {
        self.succeeds(1, &format!("keyspace create {name} {name} --nodes {nodes}"), "created");
    }

    /// The word in the column `state` of `cluster status` at node 1.
    pub fn state_of(&self, node: u64) -> String {
        let status = self.succeeds(1, "cluster status", "");
        let row = status.lines().nth(node as usize).expect("every node has a row");
        row.split_whitespace().nth(2).expect("it has a state").to_owned()
    }

    /// The code of a serializable read.
    pub async fn read(&self, node: u64, keyspace: &str) -> Code {
        let range = RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
        let answer = self.endpoint_of(keyspace, node).range(range, DEADLINE).await;
        answer.map_or_else(|status| status.code(), |_| Code::Ok)
    }

    /// The answer to a change over HTTP, or its status line and why.
    async fn post(&self, path: &str, body: &str) -> Result<String, String> {
        let request = Authorized { method: "POST", path, token: TOKEN, body };
        let answer = admin_client::send(&self.admin(1), request).await;
        answer.map(|body| String::from_utf8_lossy(&body).into_owned()).map_err(|e| e.to_string())
    }
}

#[tokio::test]
async fn slips_of_the_hand_change_nothing_in_silence() {
    let mut cluster = Cluster::new();
    cluster.start(1, &[1]);
    cluster.succeeds(1, "cluster check --wait", "safe");
    cluster.fails(1, "cluster check --without self", "keyspace \"default\"");
    cluster.fails(1, "cluster remove 1", "the registry would be on no node");
    cluster.fails(1, "cluster drain 1", "node 1 is the only member");
    cluster.fails(1, "keyspace create café", "printable ASCII");
    for body in [
        r#"{"change":"create_keyspace","name":"x "}"#,
        r#"{"change":"create_keyspaces","names":["good","café"]}"#,
    ] {
        let refusal = cluster.post("/cluster/changes", body).await.unwrap_err();
        assert!(refusal.contains("409") && refusal.contains("printable ASCII"), "{refusal}");
    }
    let tried = r#"{"change":"create_keyspace","name":"good","dry_run":true}"#;
    assert!(cluster.post("/cluster/changes", tried).await.unwrap_err().contains("400"));
    cluster.succeeds(1, "keyspace remove default --dry-run", "would be deleted");
    let listed = cluster.succeeds(1, "keyspace list", "default");
    assert!(!listed.contains("good"), "{listed}");
    cluster.fails(1, "keyspace create default", "keyspace \"default\": it exists already");
    let said = cluster.succeeds(1, "keyspace create dup dup default", "created");
    // Unless the first attempt was cut short.
    let counts = ["1 keyspace created, 1 existed", "0 keyspaces created, 2 existed"];
    assert!(counts.iter().any(|count| said.contains(count)), "{said}");

    let [one, two, three] = [0, 1, 2].map(|at| cluster.layout.nodes[at].quic);
    cluster.succeeds(1, &format!("cluster add 2 {two}"), "warning: the file of node 1");
    cluster.succeeds(1, "cluster status", "warning: the file of node 1");
    for host in ["127.0.0.1:", "127.0.0.1:0", "localhost:", "[::ffff:127.0.0.1]:"] {
        let line = format!("cluster add 3 {host}{}", one.port());
        cluster.fails(1, &line, "node 1 has this address");
    }
    cluster.succeeds(1, &format!("cluster add 2 {three}"), &format!("from {two} to {three}"));
}

/// Goal: only a yes deletes. Method: `script` gives the command a terminal.
#[test]
fn a_terminal_is_asked_first() {
    let mut cluster = Cluster::new();
    cluster.start(1, &[1]);
    cluster.with_keyspace("app", "1");
    let typed = |line: &str, answer: &str| {
        let command = cluster.line(1, line);
        let words = [command.get_program()].into_iter().chain(command.get_args());
        let words: Vec<_> = words.map(|word| format!("'{}'", word.display())).collect();
        let mut script = Command::new("script");
        script.args(["-qec", &words.join(" "), "/dev/null"]);
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut keyboard = child.stdin.take().unwrap();
        keyboard.write_all(answer.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let (is_success, said) = typed("keyspace remove app", "\n");
    assert!(!is_success && said.contains("would be deleted") && said.contains("[y/N]"), "{said}");
    let (is_success, said) = typed("keyspace remove app", "y\n");
    assert!(is_success && said.contains("\"app\" is deleted"), "{said}");
    let (is_success, said) = typed("keyspace remove default --yes", "\n");
    assert!(is_success && !said.contains("[y/N]"), "{said}");

    let [one, two, three] = [0, 1, 2].map(|at| cluster.layout.nodes[at].quic);
    let (is_success, said) = typed(&format!("cluster add 1 {two}"), "\n");
    assert!(!is_success && said.contains(&format!("would change from {one} to {two}")), "{said}");
    for line in [format!("1 {one}"), format!("1 {two} --yes"), format!("3 {three}")] {
        let (is_success, said) = typed(&format!("cluster add {line}"), "\n");
        assert!(is_success && !said.contains("[y/N]"), "{said}");
    }
}

#[test]
fn a_risky_change_is_refused_forced_and_cancelled() {
    let cluster = Cluster::of_three();
    cluster.with_keyspace("solo", "3");
    cluster.with_keyspace("app", "1 2 3");
    cluster.succeeds(1, "cluster check --wait", "every group has all of its replicas");
    cluster.fails(1, "cluster replace --group solo --from 1", "it has no replica on node 1");
    let replaced = "\"app\" goes on from node 2; it is deleted on nodes 1,3";
    cluster.succeeds(1, "cluster replace --group app --from 2", replaced);
    cluster.succeeds(1, "cluster check --wait 2m", "every group has all of its replicas");
    cluster.succeeds(1, "cluster compare --group app", "equal replicas: 1 of 1");

    cluster.fails(1, "cluster remove 3 --dead", "keyspace \"solo\"");
    cluster.fails(
        1,
        "cluster remove 3 --dead --accept-fewer-replicas --dry-run",
        "--accept-data-loss",
    );
    cluster.succeeds(1, "cluster remove 3 --dead --accept-data-loss --dry-run", "would leave");
    assert_eq!(cluster.state_of(3), "member");
    cluster.fails(1, "cluster drain 3", "no other replica:\n  keyspace \"solo\"");
    assert_eq!(cluster.state_of(3), "member");

    cluster.succeeds(1, &format!("cluster add 4 {}", cluster.layout.nodes[3].quic), "may join");
    cluster.fails(1, "keyspace move app --nodes 1,2,4 --dry-run", "--accept-fewer-replicas");
    let forced = "keyspace move app --nodes 1,2,4 --accept-fewer-replicas";
    cluster.fails(1, &format!("{forced} --timeout 10s"), "needs node 4");
    let said = cluster.path("said");
    let mut waiting = cluster.line(2, &format!("{forced} --timeout 10m"));
    let mut waiting =
        Process::start(waiting.stdout(Stdio::null()).stderr(std::fs::File::create(&said).unwrap()));
    let has_said = |part: &str| std::fs::read_to_string(&said).unwrap().contains(part);
    wait_for("the wait for node 4", || has_said("needs node 4").then_some(()));
    cluster.succeeds(1, "keyspace move app --nodes 1,2", "is on nodes 1,2");
    let ended = wait_for("the end of the first move", || waiting.0.try_wait().unwrap());
    assert!(!ended.success() && has_said("overridden"));

    cluster.fails(
        1,
        "keyspace move app --nodes 4 --accept-data-loss --timeout 10s",
        "needs node 4",
    );
    cluster.succeeds(1, "keyspace move app --cancel", "cancelled");
    cluster.succeeds(1, "keyspace move app --nodes 1,2 --dry-run", "would move");
}

#[tokio::test]
async fn a_dead_node_is_shown_and_blocks_no_command_in_silence() {
    let mut cluster = Cluster::of_three();
    cluster.with_keyspace("app", "1,2,3");
    cluster.succeeds(1, "cluster check --without 2 --wait", "node 2 may be stopped");
    cluster.kill(3);
    let check = cluster.line(1, "cluster check").output().unwrap();
    assert!(!check.status.success(), "its link outlasts the node: {check:?}");
    cluster.succeeds(1, "cluster status", "keyspace \"app\" lacks replicas: live on nodes 1,2,");
    wait_for("node 3 as down", || (cluster.state_of(3) == "down").then_some(()));
    cluster.succeeds(1, "keyspace list", "degraded");
    cluster.fails(1, "cluster check", "the registry lacks replicas");
    cluster.fails(1, "cluster check --without 2", "keyspace \"app\"");
    cluster.succeeds(1, "cluster check --without 3", "safe");
    cluster.fails(1, "cluster remove 2", "--accept-data-loss");

    cluster.succeeds(1, "keyspace remove app", "node 3 is down: it deletes its replica when");
    cluster.with_keyspace("app", "1,2");
    cluster.fails(1, "cluster remove 3 --timeout 3s", "`polyraft cluster remove 3 --dead`");
    cluster.succeeds(1, "cluster remove 3 --cancel", "node 3 stays");

    cluster.kill(2);
    let status = cluster.succeeds(1, "cluster status", " s old");
    assert!(status.contains("no quorum") && !status.contains("firewall"), "{status}");
    cluster.succeeds(1, "status", "not ready:");
    cluster.fails(1, "keyspace create other", "not connected to this node: nodes 2,3");
    assert!(admin_client::get(&cluster.admin(1), "/cluster").await.is_err());
    assert_eq!(cluster.read(1, "other").await, Code::Unavailable);
}

#[tokio::test]
async fn clients_are_sent_on_by_a_node_that_cannot_know() {
    let mut cluster = Cluster::of_three();
    for name in ["a", "b", "c", "d"] {
        let create = format!(r#"{{"change":"create_keyspace","name":"{name}","nodes":[1]}}"#);
        cluster.post("/cluster/changes", &create).await.unwrap();
        assert_ne!(cluster.read(3, name).await, Code::NotFound, "{name} was just created");
    }
    let until = Instant::now() + DEADLINE;
    while cluster.read(3, "other").await != Code::NotFound {
        assert!(Instant::now() < until, "the cluster knows that there is none");
    }

    let mut elections = ElectionClient::new(connection(&cluster.nodes[2]));
    let mut stream = elections.observe(LeaderRequest { name: "e".into() }).await.unwrap();
    cluster.succeeds(3, "cluster remove 3 --timeout 2m", "node 3 is removed");
    let ended = tokio::time::timeout(DEADLINE, stream.get_mut().message()).await;
    assert_eq!(ended.expect("the stream ends").unwrap_err().code(), Code::Unavailable);
    for node in [1, 3] {
        cluster.succeeds(node, "cluster remove 3", "node 3 is removed already");
    }
    cluster.fails(3, "cluster drain 2", "ask another node");
    let client = cluster.nodes[2].client.to_string();
    assert!(admin_client::get(&client, "/readyz/serializable_read").await.is_err());
    let status = cluster.succeeds(3, "cluster status", "the cluster has removed node 3");
    assert!(!status.contains("down") && !status.contains("no quorum"), "{status}");
    for is_restarted in [false, true] {
        for keyspace in ["default", "a", "other"] {
            assert_eq!(cluster.read(3, keyspace).await, Code::Unavailable, "{is_restarted}");
        }
        cluster.kill(3);
        cluster.start(3, &[1, 2, 3]);
        cluster.succeeds(3, "status", "node 3");
    }
}

#[tokio::test]
async fn a_new_cluster_is_safe_only_with_its_registry_and_slips_over_http_change_nothing() {
    let mut cluster = Cluster::new();
    (1..=3).for_each(|node| cluster.start(node, &[1, 2, 3]));
    cluster.succeeds(2, "cluster check --without 1", "safe");
    let view = admin_client::get(&cluster.admin(2), "/cluster?stale=true").await.expect("it runs");
    assert!(String::from_utf8_lossy(&view).contains("\"has_registry\":true"));

    cluster.with_keyspace("app", "1,2,3");
    let zero = r#"{"change":"add_node","node":0,"address":"127.0.0.1:1"}"#;
    let refused = cluster.post("/cluster/changes", zero).await.unwrap_err();
    assert!(refused.contains("0 is no id"), "{refused}");
    let removal = serde_json::to_string(&ClusterRemoval::Keyspace { name: "app".into() }).unwrap();
    let refused = cluster.post("/cluster/removals?dry_run=true", &removal).await.unwrap_err();
    assert!(refused.contains("options go into the body"), "{refused}");
    cluster.succeeds(1, "keyspace list", "app");
    cluster.succeeds(1, "cluster check --wait", "safe");
}
