//! The counters of requests, registered once, so that each series exists from the start.

use std::sync::LazyLock;
use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};

use crate::metric_catalogue::{APIS, CLOSE_REASONS, ERRORS};
use crate::protocol::{ApiKey, ErrorCode};

pub static METERS: LazyLock<Meters> = LazyLock::new(Meters::new);

pub struct Meters {
    pub connections: Gauge,
    pub produced_bytes: Counter,
    pub produced_records: Counter,
    pub fetched_bytes: Counter,
    pub compacted_bytes: Counter,
    requests: [(Counter, Histogram); APIS.len()],
    /// Of Produce, and of Fetch.
    errors: [[Counter; ERRORS.len()]; 2],
    closed: [Counter; CLOSE_REASONS.len()],
}

/// Why the node ends a connection, in the order of [`CLOSE_REASONS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseReason {
    Malformed,
    Oversized,
    Unauthenticated,
    Stalled,
    /// Its next batch would overtake one that was refused.
    Order,
    /// Another node may know more.
    Redirected,
}

impl Meters {
    fn new() -> Self {
        let requests = |api| {
            let duration = histogram!("polyraft_kafka_request_duration_seconds", "api" => api);
            (counter!("polyraft_kafka_requests_total", "api" => api), duration)
        };
        let errors = |api| {
            ERRORS.map(|it| counter!("polyraft_kafka_errors_total", "api" => api, "error" => it))
        };
        Self {
            connections: gauge!("polyraft_kafka_connections"),
            produced_bytes: counter!("polyraft_kafka_produced_bytes_total"),
            produced_records: counter!("polyraft_kafka_produced_records_total"),
            fetched_bytes: counter!("polyraft_kafka_fetched_bytes_total"),
            compacted_bytes: counter!("polyraft_kafka_compaction_removed_bytes_total"),
            requests: APIS.map(requests),
            errors: ["Produce", "Fetch"].map(errors),
            closed: CLOSE_REASONS
                .map(|it| counter!("polyraft_kafka_connections_closed_total", "reason" => it)),
        }
    }

    pub fn count_request(&self, api: ApiKey, took: Duration) {
        let at = APIS.iter().position(|name| *name == api.name()).unwrap_or(APIS.len() - 1);
        self.requests[at].0.increment(1);
        self.requests[at].1.record(took);
    }

    pub fn count_error(&self, api: ApiKey, error: ErrorCode) {
        let name = error_name(error);
        let at = ERRORS.iter().position(|it| *it == name).unwrap_or(ERRORS.len() - 1);
        self.errors[usize::from(api == ApiKey::Fetch)][at].increment(1);
    }

    pub fn count_closed(&self, reason: CloseReason) {
        self.closed[reason as usize].increment(1);
    }
}

fn error_name(error: ErrorCode) -> &'static str {
    use ErrorCode as E;
    match error {
        E::NOT_LEADER_OR_FOLLOWER | E::FENCED_LEADER_EPOCH | E::UNKNOWN_LEADER_EPOCH => {
            "not_leader"
        }
        E::REQUEST_TIMED_OUT => "timed_out",
        E::NOT_ENOUGH_REPLICAS | E::NOT_ENOUGH_REPLICAS_AFTER_APPEND => "not_enough_replicas",
        E::KAFKA_STORAGE_ERROR => "storage",
        E::UNKNOWN_SERVER_ERROR
        | E::CORRUPT_MESSAGE
        | E::INVALID_RECORD
        | E::INVALID_TIMESTAMP
        | E::MESSAGE_TOO_LARGE => "invalid",
        E::TOPIC_AUTHORIZATION_FAILED | E::TRANSACTIONAL_ID_AUTHORIZATION_FAILED => "denied",
        E::OFFSET_OUT_OF_RANGE => "out_of_range",
        E::OUT_OF_ORDER_SEQUENCE_NUMBER | E::INVALID_PRODUCER_EPOCH => "sequence",
        _ => "other",
    }
}
