//! etcd's probes over plain HTTP, `/livez` and `/readyz`: for one keyspace, as plain text.
//!
//! | path | checks |
//! |---|---|
//! | `/livez` | `serializable_read`: this node's replica answers. Where it has no data yet, nothing can fail: a restart would not help |
//! | `/readyz` | `serializable_read`: it does answer, which a removed, fenced or unjoined node does not, and a new cluster has its registry; `linearizable_read`: the keyspace answers; `data_corruption`: this node's stores, and its replicas of the keyspace and the registry, have no known damage |
//!
//! Below each path every check has one of its own, as in `/readyz/linearizable_read`. `?exclude=CHECK` leaves one
//! out, and `?verbose` lists them where all are good, too.

use std::fmt::Write as _;

use axum::Router;
use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::get;
use polyraft::LogIndex;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::keyspace::handle::KeyspaceHandle;
use crate::limits::statuses;
use crate::routing::keyspaces::Keyspaces;

/// One thing that is looked at.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    DataCorruption,
    /// A serializable read, where there is a replica that a restart could help.
    ReplicaRead,
    SerializableRead,
    LinearizableRead,
}

const LIVEZ: &[Check] = &[Check::ReplicaRead];
const READYZ: &[Check] = &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead];

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::ReplicaRead | Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
        }
    }

    async fn run(self, keyspaces: &Keyspaces, headers: &HeaderMap) -> Result<(), Status> {
        if self == Self::DataCorruption {
            return match keyspaces.is_damaged(&MetadataMap::from_headers(headers.clone())) {
                true => Err(Status::data_loss("polyraft: this node's replica or store is damaged")),
                false => Ok(()),
            };
        }
        let is_liveness = self == Self::ReplicaRead;
        let keyspace = match picked(keyspaces, headers.clone()).await {
            // This node has no replica that could fail to answer.
            Err(status) if is_liveness && status.code() == Code::Unavailable => return Ok(()),
            picked => picked?,
        };
        let (group, is_here) = (keyspace.group().status(), keyspace.group().is_here());
        let is_empty = group.applied == LogIndex::ZERO;
        match self {
            Self::ReplicaRead if !is_here || is_empty => Ok(()),
            Self::SerializableRead if is_here && is_empty => {
                Err(Status::unavailable("polyraft: this node's replica has no data yet"))
            }
            Self::SerializableRead if keyspaces.node().fitness().awaits_registry() => {
                Err(Status::unavailable("polyraft: this new cluster is still being bootstrapped"))
            }
            Self::LinearizableRead if is_here && !keyspace.knows_leader() => {
                Err(statuses::no_leader())
            }
            _ => keyspace.extent(self != Self::LinearizableRead).await.map(drop),
        }
    }
}

/// The routes of the probes.
pub(super) fn probes(keyspaces: Keyspaces) -> Router {
    let mut routes = Router::new();
    for (path, checks) in [("/livez", LIVEZ), ("/readyz", READYZ)] {
        let all = async move |state: State<Keyspaces>, query: RawQuery, headers: HeaderMap| {
            probe(&state, checks, &query.0.unwrap_or_default(), &headers).await
        };
        let one = async move |state: State<Keyspaces>,
                              Path(name): Path<String>,
                              query: RawQuery,
                              headers: HeaderMap| {
            match checks.iter().find(|check| check.name() == name) {
                Some(check) => {
                    let verbose = query.0.filter(|query| is_verbose(query)).unwrap_or_default();
                    probe(&state, &[*check], &verbose, &headers).await
                }
                None => (StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
            }
        };
        routes = routes.route(path, get(all)).route(&format!("{path}/{{check}}"), get(one));
    }
    routes.with_state(keyspaces)
}

async fn probe(
    keyspaces: &Keyspaces,
    checks: &[Check],
    query: &str,
    headers: &HeaderMap,
) -> (StatusCode, String) {
    let is_excluded =
        |check: &Check| query.split('&').any(|part| part == format!("exclude={}", check.name()));
    let (mut report, mut is_good) = (String::new(), true);
    for check in checks.iter().filter(|check| !is_excluded(check)) {
        let name = check.name();
        let _ = match check.run(keyspaces, headers).await {
            Ok(()) => writeln!(report, "[+]{name} ok"),
            Err(status) => {
                is_good = false;
                writeln!(report, "[-]{name} failed: {}", status.message())
            }
        };
    }
    match is_good {
        true if is_verbose(query) => (StatusCode::OK, report + "ok\n"),
        true => (StatusCode::OK, "ok\n".to_owned()),
        false => (StatusCode::SERVICE_UNAVAILABLE, report + "\n"),
    }
}

fn is_verbose(query: &str) -> bool {
    query.split('&').any(|part| part.split('=').next() == Some("verbose"))
}

/// The keyspace that a plain request names.
pub(super) async fn picked(
    keyspaces: &Keyspaces,
    headers: HeaderMap,
) -> Result<KeyspaceHandle, Status> {
    keyspaces.pick_for_health(&MetadataMap::from_headers(headers)).await
}
