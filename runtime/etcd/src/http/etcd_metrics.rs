//! etcd's metrics: the few that its usual alerts read, made at each scrape of a client port.
//!
//! Leader, size and quota are those of the port's keyspace. All others are the node's own under another name.

use std::fmt::Write as _;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use polyraft::Role;
use tonic::metadata::MetadataMap;

use crate::grpc::etcd_version::ETCD_API_VERSION;
use crate::grpc::services::maintenance::file_bytes;
use crate::keyspace::handle::KeyspaceHandle;
use crate::routing::keyspaces::Keyspaces;

/// Longest that a scrape waits for the keyspace.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Families of the node, and etcd's names for them.
const RENAMED: [(&str, &str); 8] = [
    ("polyraft_log_sync_duration_seconds", "etcd_disk_wal_fsync_duration_seconds"),
    ("polyraft_state_flush_duration_seconds", "etcd_disk_backend_commit_duration_seconds"),
    ("polyraft_proposals_pending", "etcd_server_proposals_pending"),
    ("polyraft_requests_total", "grpc_server_handled_total"),
    ("polyraft_process_resident_bytes", "process_resident_memory_bytes"),
    ("polyraft_process_cpu_seconds_total", "process_cpu_seconds_total"),
    ("polyraft_process_open_fds", "process_open_fds"),
    ("polyraft_process_max_fds", "process_max_fds"),
];

/// Of one port.
#[derive(Clone)]
pub(super) struct EtcdMetrics {
    keyspaces: Keyspaces,
    /// The keyspace's term at the first scrape that found a leader.
    first_term: Arc<OnceLock<u64>>,
}

impl EtcdMetrics {
    pub fn new(keyspaces: Keyspaces) -> Self {
        Self { keyspaces, first_term: Arc::default() }
    }

    /// The node's `own` metrics, and etcd's behind them.
    pub async fn added_to(&self, own: String) -> String {
        let mut added = renamed(&own);
        let version = format!("{{server_version=\"{ETCD_API_VERSION}\"}} 1");
        let _ = writeln!(added, "# TYPE etcd_server_version gauge\netcd_server_version{version}");
        let mut values = vec![("etcd_server_proposals_failed_total", failed_proposals(&own))];
        let of_keyspace = async {
            match self.keyspaces.pick_for_health(&MetadataMap::new()).await {
                Ok(keyspace) => self.add_values(&keyspace, &mut values).await,
                Err(_) => values.push(("etcd_server_has_leader", 0)),
            }
        };
        let _ = tokio::time::timeout(WAIT_MAX, of_keyspace).await;
        for (name, value) in values {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            let _ = writeln!(added, "# TYPE {name} {kind}\n{name} {value}");
        }
        own + "\n" + &added
    }

    async fn add_values(&self, keyspace: &KeyspaceHandle, values: &mut Vec<(&str, u64)>) {
        let status = keyspace.group().status();
        let term = status.term.get();
        let first = status.leader.map(|_| self.first_term.get_or_init(|| term));
        let changes =
            first.or(self.first_term.get()).map_or(0, |first| term.saturating_sub(*first));
        values.extend([
            ("etcd_server_has_leader", u64::from(!keyspace.is_leaderless())),
            ("etcd_server_is_leader", u64::from(status.role == Role::Leader)),
            ("etcd_server_leader_changes_seen_total", changes),
        ]);
        values.extend(
            (keyspace.quota > 0).then_some(("etcd_server_quota_backend_bytes", keyspace.quota)),
        );
        if let Ok(extent) = keyspace.extent(true).await {
            values.extend([
                ("etcd_mvcc_db_total_size_in_bytes", file_bytes(extent.bytes)),
                ("etcd_mvcc_db_total_size_in_use_in_bytes", extent.bytes),
            ]);
        }
    }
}

/// The types and samples of the [`RENAMED`] families.
fn renamed(own: &str) -> String {
    let mut text = String::new();
    for line in own.lines() {
        let (before, line) =
            line.strip_prefix("# TYPE ").map_or(("", line), |rest| ("# TYPE ", rest));
        let found = RENAMED.iter().find_map(|(own, etcds)| Some((etcds, line.strip_prefix(own)?)));
        if let Some((name, rest)) = found {
            let rest = rest.replace("method=", "grpc_method=").replace("code=", "grpc_code=");
            let _ = writeln!(text, "{before}{name}{rest}");
        }
    }
    text
}

fn failed_proposals(own: &str) -> u64 {
    let samples = own.lines().filter_map(|line| line.strip_prefix("polyraft_proposals_total{"));
    let failed = samples.filter(|sample| !sample.contains("outcome=\"applied\""));
    failed.filter_map(|sample| sample.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use polyraft_server::metric_catalogue::all;

    use super::*;

    #[test]
    fn what_is_renamed_exists_and_begins_no_other_name() {
        for (own, _) in RENAMED {
            let names =
                all().into_iter().map(|metric| metric.name).filter(|it| it.starts_with(own));
            assert_eq!(names.collect::<Vec<_>>(), [own]);
        }
    }

    #[test]
    fn samples_get_etcds_names_and_labels() {
        let own = "# HELP polyraft_requests_total x\n# TYPE polyraft_requests_total counter\n\
                   polyraft_requests_total{method=\"Put\",code=\"OK\"} 3\n\
                   polyraft_log_sync_duration_seconds_bucket{le=\"0.1\"} 2\n\
                   polyraft_proposals_total{outcome=\"applied\"} 90\n\
                   polyraft_proposals_total{outcome=\"unknown\"} 4\n";
        let wanted = "# TYPE grpc_server_handled_total counter\n\
                      grpc_server_handled_total{grpc_method=\"Put\",grpc_code=\"OK\"} 3\n\
                      etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.1\"} 2\n";
        assert_eq!((renamed(own).as_str(), failed_proposals(own)), (wanted, 4));
    }
}
