//! The metrics of the etcd API, in the form of [`polyraft::metric_catalogue`].

use polyraft::metric_catalogue::{Label, label, table};

/// Methods of etcd's API with series of their own; the last is every other one.
pub(crate) const REQUEST_METHODS: [&str; 6] =
    ["Range", "Put", "DeleteRange", "Txn", "Compact", "other"];
/// gRPC's status codes, by number.
pub(crate) const GRPC_CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
/// The limits for which the binary refuses requests.
pub(crate) const REQUEST_LIMITS: [&str; 11] = [
    "answer",
    "deletion",
    "disk",
    "memory",
    "passwords",
    "quota",
    "reads",
    "rows",
    "snapshots",
    "streams",
    "watchers",
];

const CODE: Label = label("code", &GRPC_CODES);
const LIMIT: Label = label("limit", &REQUEST_LIMITS);
const METHOD: Label = label("method", &REQUEST_METHODS);

table! {
    Gauge "polyraft_history_revisions" Count [] None "history that nobody compacts"
        => "Revisions that the keyspace with the longest history here keeps.";
    Gauge "polyraft_keyspaces_full" Count [] None "a keyspace at its quota"
        => "Keyspaces here that have reached their quota: puts are refused.";
    Gauge "polyraft_keyspaces_nearly_full" Count [] None "a keyspace at its quota"
        => "Keyspaces here that have reached four fifths of their quota, full ones included.";
    Gauge "polyraft_lease_overdue_seconds" Seconds [] None "a keyspace that applies nothing"
        => "Longest time that an expired lease has waited for its revocation, in the keyspaces that are led here.";
    Gauge "polyraft_leases" Count [] None "leases of etcd clients"
        => "Leases of the keyspaces that are led here.";
    Histogram "polyraft_request_duration_seconds" Seconds [METHOD] None "requests of etcd clients"
        => "Time of one request to the binary's etcd API.";
    Counter "polyraft_requests_refused_total" Count [LIMIT] None "a request beyond a limit"
        => "Requests that the binary refused for their size, or for their keyspace's share of the node, by limit.";
    Counter "polyraft_requests_total" Count [METHOD, CODE] None "requests of etcd clients"
        => "Requests to the binary's etcd API, by method and gRPC code.";
    Counter "polyraft_watch_events_total" Count [] None "watchers of etcd clients"
        => "Events that were handed to watchers of the etcd API.";
    Gauge "polyraft_watchers" Count [] None "watchers of etcd clients"
        => "Watchers of the etcd API. Clients that wait for a lock or an election count too.";
    Gauge "polyraft_watchers_behind" Count [] None "a client that reads slowly"
        => "Watchers that lack events: their clients read too slowly, or have just begun at an earlier revision.";
}
