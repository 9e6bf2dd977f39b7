//! What `/summary` gives the status page.

use serde_json::Value;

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
