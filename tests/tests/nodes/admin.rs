//! Goal: the admin interface tells the truth about a node that has no quorum, and does nothing for
//! anybody who may not ask for it; every attempt leaves a line.
//!
//! Method: real nodes and their admin interface over HTTP. Three nodes of which two are stopped; one
//! node with a token for each role and an audit file.

use std::future::pending;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use polyraft::chaos::Fault;
use polyraft_server::access::{Access, AccessRole, AdminAccessConfig};
use polyraft_server::admin::Admin;
use polyraft_server::event_log::EventLog;
use polyraft_server::group_ranking::RankedGroups;
use polyraft_server::report::NodeReport;
use polyraft_server::summary::SummarySource;
use polyraft_tests::harness::cluster::{Cluster, DEADLINE, Shape, insist, wait_for};
use polyraft_tests::harness::machines::{add, poison};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

static METRICS: LazyLock<PrometheusHandle> =
    LazyLock::new(|| PrometheusBuilder::new().build_recorder().handle());

/// The admin interface of node 1 of a cluster.
async fn serve(cluster: &Cluster, access: Access) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let (node, metrics) = (cluster.node(1).clone(), METRICS.clone());
    let summary = SummarySource::new(EventLog::new(1));
    let admin = Admin { node, metrics, groups_expected: 2, access, summary };
    tokio::spawn(admin.serve(listener, pending()));
    address
}

/// One request, on behalf of the bearer of `token`; its status and its body.
async fn ask(address: &str, request: &str, token: &str) -> (u16, String) {
    send(address, request, token, "").await
}

/// The same with a body.
async fn send(address: &str, request: &str, token: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    let length = body.len();
    let head = format!(
        "{request} HTTP/1.0\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}\r\n\r\n"
    );
    stream.write_all((head + body).as_bytes()).await.expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("it answers");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    let status = head.split(' ').nth(1).expect("a status line");
    (status.parse().expect("a number"), body.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_quorum_lives_and_is_not_ready() {
    let mut cluster = Cluster::start(Shape::new(3, 2)).await;
    let address = serve(&cluster, Access::default()).await;
    cluster.wait_for_leaders().await;
    wait_for(DEADLINE, "node 1 to be ready", async || {
        let (status, body) = ask(&address, "GET /readyz", "").await;
        (status == 200).then(|| assert_eq!(body, "ok\n"))
    })
    .await;
    cluster.stop(2).await;
    cluster.stop(3).await;
    wait_for(DEADLINE, "node 1 to know of no leader", async || {
        // Whatever the groups do meanwhile, nobody is to kill the process for it (OB-6).
        assert_eq!(ask(&address, "GET /livez", "").await, (200, "ok\n".to_owned()));
        let (status, body) = ask(&address, "GET /readyz", "").await;
        (status == 503 && body == "g1: no leader\ng2: no leader\n").then_some(())
    })
    .await;
    // No read-only route waits for a quorum either.
    let (status, body) = ask(&address, "GET /status", "").await;
    let report: NodeReport = serde_json::from_str(&body).expect("a status");
    assert_eq!((status, report.groups.len()), (200, 2));
    assert_eq!(ask(&address, "GET /groups", "").await.0, 200);
    cluster.start_node(2).await;
    cluster.wait_for_leaders().await;
    wait_for(DEADLINE, "node 1 to be ready again", async || {
        (ask(&address, "GET /readyz", "").await.0 == 200).then_some(())
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_store_has_failed_does_not_live() {
    let mut cluster = Cluster::start(Shape::new(1, 2).with_chaos()).await;
    let address = serve(&cluster, Access::default()).await;
    let eio = Fault::from_json(br#"{"kind":"disk","store":"log","error":"eio"}"#).expect("valid");
    cluster.node(1).chaos().expect("the shape has chaos").inject(eio).expect("it runs");
    assert!(cluster.group(1, 1).propose(add("lost")).await.is_err());
    wait_for(DEADLINE, "the probe to fail", async || {
        let (status, body) = ask(&address, "GET /livez", "").await;
        (status == 503 && body.starts_with("a store has failed")).then_some(())
    })
    .await;
    cluster.stop_all().await;
}

fn token(role: AccessRole) -> String {
    role.as_str().repeat(8)
}

/// A token for each role, and an audit file, in `dir`.
fn access(dir: &Path) -> Access {
    let file = |role: AccessRole| {
        let path = dir.join(role.as_str());
        let mut options = std::fs::File::options();
        let mut file = options.create_new(true).write(true).mode(0o600).open(&path).expect("new");
        file.write_all(token(role).as_bytes()).expect("there is room");
        Some(path)
    };
    let config = AdminAccessConfig {
        read_token_file: file(AccessRole::Read),
        operate_token_file: file(AccessRole::Operate),
        destroy_token_file: file(AccessRole::Destroy),
        audit_file: Some(dir.join("audit.jsonl")),
    };
    Access::load(&config, "0.0.0.0:2381".parse().expect("valid"), None).expect("valid")
}

/// What each kind of caller is answered: without a token, reader, operator, destroyer.
const ANSWERS: [(&str, [u16; 4]); 19] = [
    ("GET /livez", [200; 4]),
    ("GET /readyz", [200; 4]),
    ("GET /status", [401, 200, 200, 200]),
    ("GET /metrics", [401, 200, 200, 200]),
    ("GET /groups", [401, 200, 200, 200]),
    ("GET /groups?top=0", [401, 400, 400, 400]),
    ("POST /certificates/reload", [401, 403, 200, 200]),
    ("GET /batching", [401, 200, 200, 200]),
    ("POST /batching", [401, 403, 200, 200]),
    ("GET /cluster", [401, 200, 200, 200]),
    ("POST /cluster/changes", [401, 403, 415, 415]),
    ("POST /cluster/removals", [401, 403, 403, 415]),
    ("POST /cluster/raise-version", [401, 403, 403, 200]),
    ("POST /cluster/raise-version?dry_run=true", [401, 403, 403, 400]),
    ("POST /cluster/skips/1/2/x", [401, 403, 403, 400]),
    ("POST /cluster/found?without=x", [401, 403, 403, 400]),
    ("GET /chaos/faults", [401, 403, 403, 200]),
    ("DELETE /chaos/faults", [401, 403, 403, 200]),
    ("POST /nothing", [404; 4]),
];

/// Lines of the audit file, without what differs from run to run.
fn audited(dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(dir.join("audit.jsonl")).expect("it was made");
    let line = |line: &str| {
        let mut line: serde_json::Value = serde_json::from_str(line).expect("JSON");
        let fields = line.as_object_mut().expect("an object");
        let time = fields.remove("time").expect("a time");
        assert!(time.as_str().is_some_and(|time| time.ends_with('Z')), "{time}");
        let peer = fields.remove("peer").expect("a peer");
        assert!(peer.as_str().is_some_and(|peer| peer.starts_with("127.0.0.1:")), "{peer}");
        let field = |name: &str| line[name].to_string().replace('"', "");
        ["role", "method", "path", "status", "outcome"].map(field).join(" ")
    };
    text.lines().map(line).collect()
}

async fn roles_decide(address: &str, dir: &Path) {
    let tokens = AccessRole::ALL.map(token);
    let mut expected = Vec::new();
    for (request, answers) in ANSWERS {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let path = path.split('?').next().expect("a split has a first part");
        for (role, status) in ["null", "read", "operate", "destroy"].iter().zip(answers) {
            let shown = AccessRole::ALL.iter().position(|known| known.as_str() == *role);
            let shown = shown.map_or("nobody's", |at| &tokens[at]);
            let answer = ask(address, request, shown).await;
            assert_eq!(answer.0, status, "{role}: {request}: {}", answer.1);
            let outcome = match status {
                401 | 403 => "refused",
                400.. => "failed",
                _ => "done",
            };
            if method != "GET" || outcome == "refused" {
                expected.push(format!("{role} {method} {path} {status} {outcome}"));
            }
        }
    }
    assert_eq!(audited(dir), expected, "as written on the left, as asked on the right");
}

/// The group that takes the writes is the hottest, once there were two samples of it.
async fn the_hottest_is_found(cluster: &Cluster, address: &str) {
    let path = "GET /groups?top=1&by=hottest";
    let group = cluster.group(1, 2);
    let writes = tokio::spawn(async move {
        loop {
            insist(&group, add("busy")).await;
        }
    });
    let reader = token(AccessRole::Read);
    let ranked = wait_for(DEADLINE, "group 2 to be the hottest", async || {
        let (_, body) = ask(address, path, &reader).await;
        let ranked: RankedGroups = serde_json::from_str(&body).expect("a ranking");
        tokio::time::sleep(Duration::from_millis(20)).await;
        (ranked.groups[0].entries_per_second > 0.0).then_some(ranked)
    })
    .await;
    let (_, costly) = ask(address, "GET /groups?top=1&by=cost", &reader).await;
    let costly: serde_json::Value = serde_json::from_str(&costly).expect("a ranking");
    let first = &costly["groups"][0];
    assert!(first["name"] == "g2" && first["busy"].as_f64() > Some(0.0), "{costly}");
    writes.abort();
    assert_eq!((ranked.groups_total, ranked.groups.len()), (2, 1));
    assert_eq!(ranked.groups[0].group.name, "g2");
}

/// The audit line of a skip names the command. Nothing that looks like a dry run is carried out.
async fn a_command_is_skipped(cluster: &Cluster, address: &str, dir: &Path) {
    let (group, destroyer) = (cluster.group(1, 1), token(AccessRole::Destroy));
    let index = group.propose(add("before")).await.expect("it serves").index.next();
    let request = format!("POST /cluster/skips/1/{index}/0");
    let (status, told) = ask(address, &request, &destroyer).await;
    assert_eq!((status, told.contains("no replica has stopped")), (409, true), "{told}");
    let impatient = group.clone().with_deadline(Duration::from_millis(500));
    wait_for(DEADLINE, "the poison to be proposed", async || {
        impatient.propose(poison()).await.err().filter(|error| error.may_have_committed())
    })
    .await;
    wait_for(DEADLINE, "the fault", async || group.status().health.is_out().then_some(())).await;
    assert_eq!(send(address, &request, &destroyer, r#"{"dry_run":true}"#).await.0, 400);
    let (status, told) = send(address, &request, &destroyer, "{}").await;
    assert_eq!(status, 200, "{told}");
    assert_eq!(audited(dir).pop(), Some(format!("destroy {request} 200 done")));
    wait_for(DEADLINE, "the group to serve", async || group.propose(add("after")).await.ok()).await;
}

/// Lines of `[batching]` are in force once they are answered, or refused as a whole.
async fn batching_is_changed(cluster: &Cluster, address: &str) {
    let operator = token(AccessRole::Operate);
    let request = "POST /batching";
    let (status, told) = send(address, request, &operator, "linger = \"3 ms\"\n").await;
    assert_eq!((status, told.contains("linger = \"3ms\"")), (200, true), "{told}");
    assert_eq!(cluster.node(1).batching().linger, Duration::from_millis(3));
    let (status, told) = send(address, request, &operator, "linger = \"5ms\"\nlimit = 1").await;
    assert_eq!((status, told.contains("batching.limit: unknown key")), (400, true), "{told}");
    assert_eq!(cluster.node(1).batching().linger, Duration::from_millis(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_role_is_let_as_far_as_it_goes_and_leaves_its_lines() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(Shape::new(1, 2).with_chaos()).await;
    cluster.wait_for_leaders().await;
    let address = serve(&cluster, access(dir.path())).await;
    wait_for(DEADLINE, "the node to be ready", async || {
        (ask(&address, "GET /readyz", "").await.0 == 200).then_some(())
    })
    .await;
    roles_decide(&address, dir.path()).await;
    the_hottest_is_found(&cluster, &address).await;
    batching_is_changed(&cluster, &address).await;
    a_command_is_skipped(&cluster, &address, dir.path()).await;
    cluster.stop_all().await;
}
