//! `polyraft node --check` tells what a start would find, and starts nothing; and what a start makes of the same.

use std::path::Path;
use std::process::Output;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::process::{NodeFiles, Process, get, polyraft, wait_for};

/// A directory with the files of nodes 1 and 2, and the configuration of node 1.
fn node() -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    for args in
        [&["init", "--cluster", "demo"][..], &["issue", "--node", "1"], &["issue", "--node", "2"]]
    {
        let made = polyraft(&["certs"]).args(args).arg("--dir").arg(dir.path()).output();
        assert!(made.expect("it starts").status.success(), "{args:?}");
    }
    let configuration = r#"
        node_id = 1
        data_dir = "$HERE/data"
        listen = "localhost:7400"
        [tls]
        ca = "${HERE}/ca.pem"
        cert = "~/node-1.pem"
        key = "~/node-1.key"
        [cluster]
        name = "demo"
        nodes = [{ id = 1, address = "127.0.0.1:7400" }, { id = 2, address = "127.0.0.1:7401" }]
        [server.admin_access]
        audit_file = "$HERE/audit.jsonl"
    "#;
    std::fs::write(dir.path().join("node.toml"), configuration).expect("there is room");
    dir
}

fn check(dir: &Path, file: &str, vars: &[(&str, &str)]) -> Output {
    let mut node = polyraft(&["node", "--check", "--config"]);
    node.arg(dir.join(file)).env("HOME", dir).env("HERE", dir).envs(vars.iter().copied());
    node.output().expect("it starts")
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("it writes UTF-8")
}

#[test]
fn what_is_in_force_is_printed_as_a_file_and_nothing_is_started() {
    let dir = node();
    let before = std::fs::read_dir(dir.path()).expect("it is there").count();
    let first = check(dir.path(), "node.toml", &[("POLYRAFT_CLUSTER__PROFILE", "Low-Latency")]);
    assert!(first.status.success(), "{}", text(&first.stderr));
    let printed = text(&first.stdout);
    let home = dir.path().display();
    for wanted in [
        "profile = \"low_latency\" # set by POLYRAFT_CLUSTER__PROFILE\n",
        "listen = \"127.0.0.1:7400\"\n",
        "client_listen = \"127.0.0.1:2379\"\n",
        &format!("cert = \"{home}/node-1.pem\"\n"),
        &format!("data_dir = \"{home}/data\"\n"),
    ] {
        assert!(printed.contains(wanted), "{wanted} is missing in {printed}");
    }
    assert_eq!(std::fs::read_dir(dir.path()).expect("it is there").count(), before);

    std::fs::write(dir.path().join("printed.toml"), printed).expect("there is room");
    let second = check(dir.path(), "printed.toml", &[]);
    let without = printed.replace(" # set by POLYRAFT_CLUSTER__PROFILE", "");
    assert_eq!(text(&second.stdout), without);
}

/// Goal: one check finds everything that is wrong with a node's files, without its secrets.
#[test]
fn every_file_that_cannot_be_used_is_told_with_the_cause() {
    let dir = node();
    let path = |name: &str| dir.path().join(name);
    for kind in ["pem", "key"] {
        let other = path(&format!("node-2.{kind}"));
        std::fs::copy(other, path(&format!("node-1.{kind}"))).expect("it was issued");
    }
    std::fs::remove_file(path("ca.pem")).expect("it was made");
    let vars = [("POLYRAFT_SERVER__ADMIN_ACCESS__READ_TOKEN_FILE", "$HERE/read.token")];
    let output = check(dir.path(), "node.toml", &vars);
    let told = text(&output.stderr);
    assert!(!output.status.success() && text(&output.stdout).contains("node_id = 1"), "{told}");
    for wanted in ["node-1.pem", "ca.pem cannot be read: No such file", "read.token cannot be read"]
    {
        assert!(told.contains(wanted), "{wanted} is missing in {told}");
    }
}

#[test]
fn a_file_that_cannot_be_read_is_told_with_its_path_and_the_reason() {
    let dir = node();
    for (file, reason) in [("absent.toml", "No such file"), ("", "directory")] {
        let output = check(dir.path(), file, &[]);
        let told = text(&output.stderr);
        let path = dir.path().join(file).display().to_string();
        assert!(
            !output.status.success() && told.contains(&path) && told.contains(reason),
            "{told}"
        );
    }
}

/// Whether `--check` passes, and what it says on the standard error stream.
fn verdict(dir: &Path, vars: &[(&str, &str)]) -> (bool, String) {
    let output = check(dir, "node.toml", vars);
    (output.status.success(), text(&output.stderr).to_owned())
}

#[test]
fn two_listeners_on_one_port_are_refused_by_the_check_and_by_the_start() {
    let files = NodeFiles::new(1, "");
    let everywhere = format!(":{}", files.addresses.admin.port());
    for args in [&["--check"][..], &[]] {
        let mut node = files.command();
        let output = node.args(args).env("POLYRAFT_SERVER__CLIENT_LISTEN", &everywhere).output();
        let output = output.expect("it starts");
        let told = text(&output.stderr);
        let names_both = told.contains("server.admin_listen") && told.contains("client_listen");
        assert!(!output.status.success() && names_both, "{args:?}: {told}");
    }
    assert!(!files.path("data").exists());
}

#[test]
fn a_lost_state_is_reported_and_not_created_again() {
    let files = NodeFiles::new(1, "");
    let mut node = Process::start(&mut files.command());
    wait_for("a ready node", || get(files.addresses.admin, "/readyz").ok());
    let (passes, errors) = verdict(files.dir.path(), &[]);
    assert!(passes, "{errors}");
    node.stop();
    std::fs::remove_dir_all(files.path("data/state")).expect("it is there");
    let (passes, errors) = verdict(files.dir.path(), &[]);
    assert!(!passes && errors.contains("state/data.mdb is missing"), "{errors}");
    assert!(!files.path("data/state").exists());
    // There are none if the node was stopped before its cluster version rose.
    let _ = std::fs::remove_dir_all(files.path("data/copies"));
    std::fs::write(files.path("data/starts"), "garbage").expect("it is writable");
    assert!(verdict(files.dir.path(), &[]).1.contains("data/starts"));
}

#[test]
fn an_endpoint_needs_a_keyspace_unless_the_cluster_may_have_it_already() {
    let dir = node();
    let endpoint =
        ("POLYRAFT_SERVER__ENDPOINTS", r#"[{ keyspace = "bills", listen = "127.0.0.1:2479" }]"#);
    let (passes, told) = verdict(dir.path(), &[endpoint]);
    assert!(!passes && told.contains(r#"server.endpoints[0].keyspace = "bills""#), "{told}");

    let group = ("POLYRAFT_CLUSTER__GROUPS", r#"[{ id = 1, name = "bills" }]"#);
    let isolate = ("POLYRAFT_SERVER__ISOLATE_KEYSPACES", "true");
    assert_eq!(verdict(dir.path(), &[endpoint, group, isolate]), (true, String::new()));

    std::fs::create_dir(dir.path().join("data")).expect("there is room");
    std::fs::write(dir.path().join("data/cluster"), "").expect("there is room");
    let (passes, told) = verdict(dir.path(), &[endpoint]);
    assert!(passes && told.starts_with("note: server.endpoints[0].keyspace"), "{told}");
}

#[test]
fn client_urls_must_fit_client_tls() {
    let dir = node();
    let tls = ("POLYRAFT_SERVER__CLIENT_TLS", r#"{ cert = "~/node-1.pem", key = "~/node-1.key" }"#);
    let plain = ("POLYRAFT_SERVER__CLIENT_URLS", r#"{ 1 = "http://127.0.0.1:2379" }"#);
    let secure = ("POLYRAFT_SERVER__CLIENT_URLS", r#"{ 1 = "https://127.0.0.1:2379" }"#);
    for (vars, wanted) in [(&[tls, plain][..], "with https://"), (&[secure], "with http://")] {
        let (passes, told) = verdict(dir.path(), vars);
        assert!(!passes && told.contains("client_urls.1") && told.contains(wanted), "{told}");
    }
    assert_eq!(verdict(dir.path(), &[tls, secure]), (true, String::new()));
}

/// Goal: the file of a first node is pointed out, and more strongly once the node has met another one.
#[test]
fn a_file_that_would_found_a_new_cluster_is_pointed_out() {
    let files = NodeFiles::pair();
    let listen = files[0].command().arg("--check").output().expect("it starts").stdout;
    let listen = text(&listen).lines().find_map(|line| line.strip_prefix("listen = "));
    let alone = format!("[{{ id = 1, address = {} }}]", listen.expect("it is printed"));
    let alone = ("POLYRAFT_CLUSTER__NODES", alone.as_str());
    let dir = files[0].dir.path();
    let (passes, told) = verdict(dir, &[alone]);
    assert!(passes && told.starts_with("note: ") && told.contains("bootstraps a new"), "{told}");

    let _nodes = files.each_ref().map(|files| Process::start(&mut files.command()));
    wait_for("a cluster of two", || get(files[0].addresses.admin, "/readyz").ok());
    let (passes, told) = verdict(dir, &[alone]);
    assert!(passes && told.starts_with("warning: ") && told.contains("nodes (2)"), "{told}");
    let join = ("POLYRAFT_CLUSTER__JOIN", "127.0.0.1:7401");
    assert_eq!(verdict(dir, &[alone, join]), (true, String::new()));
}

/// Goal: a node serves on for `STOP_DELAY`. Method: an hour of it, and many more requests than a stop leaves time for.
#[test]
fn a_stop_delay_is_checked_and_kept() {
    let files = NodeFiles::new(1, "");
    let (passes, told) = verdict(files.dir.path(), &[("STOP_DELAY", "soon")]);
    assert!(!passes && told.contains(r#"STOP_DELAY = "soon": expected a duration"#), "{told}");

    let log = std::fs::File::create(files.path("log")).expect("there is room");
    let node = Process::start(files.command().env("STOP_DELAY", "1h").stderr(log));
    wait_for("the node", || get(files.addresses.admin, "/readyz").ok());
    node.signal(Signal::TERM);
    let log = || std::fs::read_to_string(files.path("log")).expect("it is there");
    wait_for("the signal", || log().contains("stopping; a second signal").then_some(()));
    for _ in 0..500 {
        get(files.addresses.admin, "/readyz").expect("it serves on");
    }
}

#[test]
fn each_way_between_keyspaces_is_warned_of_until_they_are_isolated() {
    let dir = node();
    let mut vars = vec![
        ("POLYRAFT_CLUSTER__GROUPS", r#"[{ id = 1, name = "a" }]"#),
        ("POLYRAFT_SERVER__ENDPOINTS", r#"[{ keyspace = "a", listen = "127.0.0.1:2479" }]"#),
        (
            "POLYRAFT_SERVER__CLIENT_TLS",
            r#"{ cert = "~/node-1.pem", key = "~/node-1.key", ca = "~/ca.pem" }"#,
        ),
        ("POLYRAFT_SERVER__OPERATORS_KEYSPACE", "a"),
    ];
    let (passes, told) = verdict(dir.path(), &vars);
    assert!(passes && told.matches("set server.isolate_keyspaces").count() == 3, "{told}");
    vars.push(("POLYRAFT_SERVER__ISOLATE_KEYSPACES", "true"));
    assert_eq!(verdict(dir.path(), &vars), (true, String::new()));
}

#[test]
fn flags_and_variables_of_etcd_get_their_settings() {
    let dir = node();
    let vars = [("ETCD_MAX_TXN_OPS", "999"), ("ETCD_SERVICE_HOST", "of Kubernetes")];
    let wanted = "warning: ETCD_MAX_TXN_OPS is a variable of etcd, and is not read: set server.txn_ops_max\n";
    assert_eq!(verdict(dir.path(), &vars), (true, wanted.to_owned()));
    let output = polyraft(&["--quota-backend-bytes=1"]).output().expect("it starts");
    assert!(text(&output.stderr).contains("set server.quota_per_keyspace"));
    assert_eq!(output.status.code(), Some(2));
}
