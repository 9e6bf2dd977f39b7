//! The metrics of Kafka's protocol, in the form of [`polyraft::metric_catalogue`].

use polyraft::metric_catalogue::{Label, Values, label, table};

/// APIs with series of their own; the last is every other one.
pub(crate) const APIS: [&str; 8] = [
    "Produce",
    "Fetch",
    "ListOffsets",
    "Metadata",
    "JoinGroup",
    "Heartbeat",
    "OffsetCommit",
    "other",
];
pub(crate) const ERRORS: [&str; 9] = [
    "not_leader",
    "timed_out",
    "not_enough_replicas",
    "storage",
    "invalid",
    "denied",
    "out_of_range",
    "sequence",
    "other",
];
pub(crate) const CLOSE_REASONS: [&str; 6] =
    ["malformed", "oversized", "unauthenticated", "stalled", "order", "redirected"];

const API: Label = label("api", &APIS);
const DATA_API: Label = label("api", &["Produce", "Fetch"]);
const ERROR: Label = label("error", &ERRORS);
const GROUP: Label = Label {
    name: "consumer_group",
    values: Values::Bounded("512 consumer groups, and `(others)`"),
};
const REASON: Label = label("reason", &CLOSE_REASONS);
const STATE: Label = label("state", &["stable", "rebalancing", "empty"]);

table! {
    Gauge "polyraft_kafka_compaction_backlog_bytes" Bytes [] None "a compacted topic"
        => "Record batches that compaction has not seen yet, in the replicas on this node for which it is due.";
    Gauge "polyraft_kafka_compaction_overdue_seconds" Seconds [] None "a partition that applies nothing"
        => "Longest time for which compaction has been due for a replica on this node without ending a pass.";
    Counter "polyraft_kafka_compaction_removed_bytes_total" Bytes [] None "a compacted topic"
        => "Bytes by which compaction has shrunk the partitions that this node leads.";
    Gauge "polyraft_kafka_connections" Count [] None "Kafka's clients"
        => "Open connections of Kafka's clients.";
    Counter "polyraft_kafka_connections_closed_total" Count [REASON] None "a Kafka client that misbehaves"
        => "Connections of Kafka's clients that the node ended, by reason.";
    Gauge "polyraft_kafka_consumer_groups" Count [STATE] None "consumer groups"
        => "Consumer groups that are coordinated here, by state.";
    Gauge "polyraft_kafka_consumer_lag_max_records" Count [] None "consumer groups"
        => "Records that the consumer group furthest behind has not committed, among those with members that are coordinated here.";
    Gauge "polyraft_kafka_consumer_lag_records" Count [GROUP] None "consumer groups"
        => "Records that a consumer group has not committed, with members or without, at the node that coordinates it. NaN at a former coordinator, and while a partition has not answered a new one.";
    Gauge "polyraft_kafka_disk_full" Count [] None "a disk that takes no records"
        => "1 while this node's disk is too full for records: partitions without enough other voters refuse producers.";
    Counter "polyraft_kafka_errors_total" Count [DATA_API, ERROR] None "a Kafka client that misbehaves"
        => "Partitions of Produce and Fetch requests that were answered with an error.";
    Counter "polyraft_kafka_fetched_bytes_total" Bytes [] None "Kafka's clients"
        => "Record batches that consumers got from this node.";
    Gauge "polyraft_kafka_log_bytes" Bytes [] None "Kafka's clients"
        => "Record batches in the replicas on this node.";
    Counter "polyraft_kafka_produced_bytes_total" Bytes [] None "Kafka's clients"
        => "Record batches that this node acknowledged, as they were compressed.";
    Counter "polyraft_kafka_produced_records_total" Count [] None "Kafka's clients"
        => "Records that this node acknowledged.";
    Counter "polyraft_kafka_rebalances_total" Count [] None "consumer groups"
        => "Rebalances of the consumer groups that are coordinated here.";
    Histogram "polyraft_kafka_request_duration_seconds" Seconds [API] None "Kafka's clients"
        => "Time from reading a request of Kafka's protocol to having its response. Fetch and JoinGroup wait on purpose.";
    Counter "polyraft_kafka_requests_total" Count [API] None "Kafka's clients"
        => "Requests of Kafka's protocol.";
    Gauge "polyraft_kafka_retention_overdue_seconds" Seconds [] None "a partition that applies nothing"
        => "Longest time that a partition on this node has held a segment that retention should remove.";
    Gauge "polyraft_kafka_transaction_oldest_seconds" Seconds [] None "an open transaction"
        => "Age of the oldest transaction that is open in a partition which this node leads. Readers of committed records wait for it.";
}
