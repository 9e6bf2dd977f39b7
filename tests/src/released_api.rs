//! Goal: programs that were written against a release still compile. Method: code that uses all of that release's API, written
//! by `tests/api/generate.py`. It is never run: a break is an error of the compiler.

#![allow(
    deprecated,
    unused,
    unreachable_patterns,
    clippy::all,
    reason = "it is generated, and old"
)]

include!("../api/6c851b7/polyraft.txt");
include!("../api/6c851b7/polyraft_api.txt");
include!("../api/6c851b7/polyraft_chaos.txt");
include!("../api/6c851b7/polyraft_server.txt");
include!("../api/6c851b7/polyraft_core.txt");
include!("../api/6c851b7/polyraft_actors.txt");
include!("../api/6c851b7/polyraft_storage.txt");
include!("../api/6c851b7/polyraft_transport.txt");

// Only what that release added.
include!("../api/52ba7fb/polyraft.txt");
include!("../api/52ba7fb/polyraft_actors.txt");
include!("../api/52ba7fb/polyraft_api.txt");
include!("../api/52ba7fb/polyraft_chaos.txt");
include!("../api/52ba7fb/polyraft_core.txt");
include!("../api/52ba7fb/polyraft_etcd.txt");
include!("../api/52ba7fb/polyraft_harness.txt");
include!("../api/52ba7fb/polyraft_kafka.txt");
include!("../api/52ba7fb/polyraft_server.txt");
include!("../api/52ba7fb/polyraft_service.txt");
include!("../api/52ba7fb/polyraft_storage.txt");
