//! Goal: an interrupted chaos run ends its own faults in a cluster that it has attached to, and no others.
//! Method: a signal while the run delays a node's disk.

use polyraft_harness::layout::write_secret;
use polyraft_server::admin_client::{Authorized, send};
use polyraft_server::chaos::injection::Injection;
use serde_json::{Value, json};

use crate::cluster::TOKEN;
use crate::process::{NodeFiles, Process, get, polyraft, wait_for};

const SCENARIO: &str = r#"
name = "long"
about = "A fault that outlasts the test."
duration = "10m"
cluster = { nodes = 1, keyspaces = 1 }
fault = [{ at = "0s", for = "9m", kind = "disk", store = "state", delay = "1ms" }]
"#;

#[test]
fn an_interrupted_run_ends_its_own_faults() {
    let (files, runtime) = (NodeFiles::new(1, ""), tokio::runtime::Runtime::new().unwrap());
    let (admin, token, scenario) =
        (files.addresses.admin, files.path("token"), files.path("long.toml"));
    write_secret(&token, TOKEN).unwrap();
    std::fs::write(&scenario, SCENARIO).unwrap();
    let _node = Process::start(files.command().args(["--chaos", "--chaos-token-file"]).arg(&token));
    wait_for("the node", || get(admin, "/readyz").ok());
    let earlier = json!({ "kind": "disk", "store": "log", "delay": "1ms" });
    let earlier = runtime.block_on(Injection::begin((1, admin), TOKEN, &earlier)).unwrap();
    let in_force = || {
        let request = Authorized { method: "GET", path: "/chaos/faults", token: TOKEN, body: "" };
        let listed = runtime.block_on(send(&admin.to_string(), request)).unwrap();
        let listed: Vec<Value> = serde_json::from_slice(&listed).unwrap();
        listed.iter().filter(|it| it["ended_ms"].is_null()).count()
    };

    let mut command =
        polyraft(&["chaos", "run", "--attach", &format!("{admin}={}", files.addresses.client)]);
    let mut run = Process::start(command.arg("--token-file").arg(token).arg(scenario));
    wait_for("the run's fault", || (in_force() == 2).then_some(()));
    assert_eq!(run.stop().code(), Some(2));
    assert_eq!(in_force(), 1);
    assert!(runtime.block_on(earlier.effects()).unwrap().is_in_force());
}
