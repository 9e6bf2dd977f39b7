//! The metrics that a server exports: the library's and those of its services.

use polyraft::metric_catalogue::Metric;

/// Every family, sorted by name.
pub fn all() -> Vec<Metric> {
    let tables = [
        polyraft::metric_catalogue::METRICS,
        polyraft_service::metric_catalogue::METRICS,
        polyraft_etcd::metric_catalogue::METRICS,
        polyraft_kafka::metric_catalogue::METRICS,
    ];
    let mut all = tables.concat();
    all.sort_by_key(|metric| metric.name);
    all
}
