//! What `/summary` gives the console.

use serde_json::{Value, json};

use crate::process::{NodeFiles, Process, get, wait_for};

fn json(files: &NodeFiles, path: &str) -> Option<Value> {
    serde_json::from_str(&get(files.addresses.admin, path).ok()?).ok()
}

#[test]
fn the_registry_is_not_counted_as_a_group() {
    let files = NodeFiles::pair();
    let _nodes = files.each_ref().map(|files| Process::start(&mut files.command()));
    let replicas = || Some(json(&files[0], "/status")?["groups"].as_array()?.len());
    wait_for("a keyspace and the registry", || replicas().filter(|count| *count == 2));
    let groups = &json(&files[0], "/summary").expect("it answers")["groups"];
    assert_eq!((&groups["total"], &groups["expected"]), (&1.into(), &1.into()), "{groups}");
}

#[test]
fn a_node_that_is_down_shows_with_the_groups_that_it_costs_a_quorum() {
    let files = NodeFiles::pair();
    let [_first, second] = files.each_ref().map(|files| Process::start(&mut files.command()));
    let health = || Some(json(&files[0], "/summary")?["health"].take());
    let is_well = |h: &Value| h["is_confirmed"] == true && h["groups_at_risk"] == json!([]);
    wait_for("a healthy cluster", || health().filter(is_well));
    drop(second);
    let is_down = |h: &Value| h["nodes"][1]["is_up"] == false && h["is_confirmed"] == false;
    let health = wait_for("a node that is down", || health().filter(is_down));
    assert!(health["age_ms"].is_u64() && health["groups_without_quorum"] == 2, "{health}");
    let named = [0, 1].map(|at| &health["groups_at_risk"][at]["name"]);
    assert_eq!(named, ["the registry", "default"]);
}
