//! A node's admin interface, as far as checks need it.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::plain_http::{self, Request};

use crate::node_process::Cluster;

const STATUS: &str = "/status";
const METRICS: &str = "/metrics";
const FAULTS: &str = "/chaos/faults";
const CHANGES: &str = "/cluster/changes";
const REMOVALS: &str = "/cluster/removals";
/// The cluster's registry, by name: a group, and no keyspace.
pub const REGISTRY: &str = "__meta";
/// The count of the histogram that has one sample per tick.
pub const TICKS: &str = "polyraft_tick_lateness_seconds_count";
const ELECTIONS_WON: &str = "polyraft_elections_won_total";

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// It cannot be reached.
    #[error("no answer from {address}{path}")]
    Io {
        /// The address asked.
        address: String,
        /// The path asked for.
        path: &'static str,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// The answer is not what was expected.
    #[error("{address}{path} is no such answer: {text}")]
    Malformed {
        /// The address asked.
        address: String,
        /// The path asked for.
        path: &'static str,
        /// What was answered.
        text: String,
    },
}

/// One keyspace as a node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Keyspace {
    /// Its name.
    pub name: String,
    /// Its term.
    pub term: u64,
    /// The node that leads it, if known.
    pub leader: Option<u64>,
    /// How many of its members vote.
    pub voters: u64,
}

#[derive(Deserialize)]
struct Status {
    groups: Vec<Keyspace>,
}

/// How a node and its replicas are.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Node {
    /// Why the node acknowledges nothing any more, if a store has failed.
    pub storage_failure: Option<String>,
    /// Its replicas, ascending by group. The registry's is the last.
    pub groups: Vec<Replica>,
}

/// How a replica is.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Replica {
    /// `healthy`, or `faulted: ` and why, or another word.
    pub health: String,
    /// Its term.
    pub term: u64,
    /// The node that leads, if known.
    pub leader: Option<u64>,
    /// The last entry that it knows to be committed.
    pub commit: u64,
    /// The last entry that it has applied.
    pub applied: u64,
}

#[derive(Deserialize)]
struct Fault {
    ended_ms: Option<u64>,
    effects: BTreeMap<String, i64>,
}

/// The groups of the node at `address`, ascending by id: its keyspaces, and the cluster's registry once there is one.
///
/// # Errors
/// The node does not answer, or not with a status.
pub async fn groups(address: &str) -> Result<Vec<Keyspace>, AdminError> {
    Ok(status::<Status>(address).await?.groups)
}

/// The keyspaces of the node at `address`, ascending by group id.
///
/// # Errors
/// The node does not answer, or not with a status.
pub async fn keyspaces(address: &str) -> Result<Vec<Keyspace>, AdminError> {
    let mut keyspaces = groups(address).await?;
    keyspaces.retain(|group| group.name != REGISTRY);
    Ok(keyspaces)
}

/// The first replica of the node at `address`.
///
/// # Errors
/// The node does not answer, or has no replica yet.
pub async fn replica(address: &str) -> Result<Replica, AdminError> {
    let first = node(address).await?.groups.into_iter().next();
    first.ok_or_else(|| malformed(address, STATUS, "no group".to_owned()))
}

/// The node at `address` and its replicas.
///
/// # Errors
/// The node does not answer, or not with a status.
pub async fn node(address: &str) -> Result<Node, AdminError> {
    status(address).await
}

/// How many elections the replicas of all three nodes have won since their processes started.
///
/// # Errors
/// A node does not answer, or not with metrics.
pub async fn elections_won(cluster: &Cluster) -> Result<u64, AdminError> {
    let mut won = 0;
    for at in 0..3 {
        won += counter(cluster.admin(at), ELECTIONS_WON).await?.unwrap_or(0);
    }
    Ok(won)
}

/// What the node at `address` says of itself, as far as `T` asks.
///
/// # Errors
/// The node does not answer, or not with that.
pub async fn status<T: DeserializeOwned>(address: &str) -> Result<T, AdminError> {
    let text = get(address, STATUS).await?;
    serde_json::from_str(&text).map_err(|_| malformed(address, STATUS, text))
}

fn malformed(address: &str, path: &'static str, text: String) -> AdminError {
    AdminError::Malformed { address: address.to_owned(), path, text }
}

/// The counter `name`, without labels, of the node at `address`; none before its first event.
///
/// # Errors
/// The node does not answer, or not with metrics.
pub async fn counter(address: &str, name: &str) -> Result<Option<u64>, AdminError> {
    let path = METRICS;
    let text = metrics(address).await?;
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let Some(count) = line else { return Ok(None) };
    count.trim().parse().map(Some).map_err(|_| malformed(address, path, format!("{name} {count}")))
}

/// Injects a fault, written as JSON, into the node at `address`; it was started with `token`.
///
/// # Errors
/// The node does not answer, or refuses it.
pub async fn inject(address: &str, token: &str, fault: &str) -> Result<(), AdminError> {
    let body = ("application/json", fault);
    expect(address, FAULTS, Request { method: "POST", path: FAULTS, token: Some(token), body })
        .await
}

/// How often the faults in force have struck at the node at `address`.
///
/// # Errors
/// The node does not answer, or not with faults.
pub async fn strikes(address: &str, token: &str) -> Result<i64, AdminError> {
    let text = ask(address, FAULTS, Request { token: Some(token), ..Request::get(FAULTS) }).await?;
    let faults: Vec<Fault> =
        serde_json::from_str(&text).map_err(|_| malformed(address, FAULTS, text))?;
    let in_force = faults.iter().filter(|fault| fault.ended_ms.is_none());
    Ok(in_force.flat_map(|fault| fault.effects.values()).sum())
}

/// Ends every fault of the node at `address`.
///
/// # Errors
/// The node does not answer, or refuses.
pub async fn end_faults(address: &str, token: &str) -> Result<(), AdminError> {
    let (path, token, body) = (FAULTS, Some(token), ("", ""));
    expect(address, path, Request { method: "DELETE", path, token, body }).await
}

/// Lets a node join the cluster of the one at `address`, which was started with `token`.
///
/// # Errors
/// The node does not answer, or refuses.
pub async fn add_node(address: &str, token: &str, node: u64) -> Result<(), AdminError> {
    let body = format!(r#"{{"change":"add_node","node":{node},"address":"127.0.0.1:1"}}"#);
    let (path, token, body) = (CHANGES, Some(token), ("application/json", body.as_str()));
    expect(address, path, Request { method: "POST", path, token, body }).await
}

/// Removes a node that will never answer.
///
/// # Errors
/// The node at `address` does not answer, or refuses.
pub async fn remove_node(address: &str, token: &str, node: u64) -> Result<(), AdminError> {
    let body = format!(r#"{{"removal":"node","node":{node},"is_dead":true}}"#);
    let (path, token, body) = (REMOVALS, Some(token), ("application/json", body.as_str()));
    expect(address, path, Request { method: "POST", path, token, body }).await
}

async fn expect(address: &str, path: &'static str, request: Request<'_>) -> Result<(), AdminError> {
    ask(address, path, request).await.map(drop)
}

/// The metrics of the node at `address`, as a scrape gets them.
///
/// # Errors
/// The node does not answer.
pub async fn metrics(address: &str) -> Result<String, AdminError> {
    get(address, METRICS).await
}

/// Whether `cluster check` passes on the node at `address`.
pub async fn is_safe(address: &str) -> bool {
    get(address, "/cluster/check").await.is_ok()
}

async fn get(address: &str, path: &'static str) -> Result<String, AdminError> {
    ask(address, path, Request::get(path)).await
}

/// The body of a successful answer.
async fn ask(
    address: &str,
    path: &'static str,
    request: Request<'_>,
) -> Result<String, AdminError> {
    let io = |source| AdminError::Io { address: address.to_owned(), path, source };
    let answer = plain_http::send(address, request).await.map_err(io)?;
    match answer.status {
        200 => Ok(answer.body),
        _ => Err(malformed(address, path, answer.body)),
    }
}
