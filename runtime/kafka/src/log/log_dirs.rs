//! DescribeLogDirs: the sizes of this node's replicas.

use std::collections::{BTreeMap, BTreeSet};

use super::Logs;
use crate::protocol::ErrorCode;
use crate::protocol::describe_log_dirs::*;
use crate::security::{Caller, Resource};

impl Logs {
    /// A client without the right gets no directory, as in Kafka.
    pub async fn describe_log_dirs(
        &self,
        caller: &Caller,
        _: i16,
        request: DescribeLogDirsRequest,
    ) -> DescribeLogDirsResponse {
        if !caller.may_see(Resource::Cluster) {
            let error_code = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
            return DescribeLogDirsResponse { error_code, ..Default::default() };
        }
        let asked: Option<BTreeSet<_>> = request.topics.as_ref().map(|topics| {
            topics
                .iter()
                .flat_map(|it| it.partitions.iter().map(|index| (it.topic.as_str(), *index)))
                .collect()
        });
        let (registry, mut topics) = (self.cluster.node.metadata(), BTreeMap::<_, Vec<_>>::new());
        for tail in self.tails.all() {
            let Some(topic) = registry.topic_by_id(tail.topic) else { continue };
            let (partition_index, partition_size) =
                (tail.index as i32, tail.summary().bytes as i64);
            if asked.as_ref().is_none_or(|asked| asked.contains(&(topic.name(), partition_index))) {
                let partition = DescribeLogDirsPartition {
                    partition_index,
                    partition_size,
                    ..Default::default()
                };
                topics.entry(topic.name()).or_default().push(partition);
            }
        }
        let topics = topics.into_iter().map(|(name, mut partitions)| {
            partitions.sort_by_key(|it| it.partition_index);
            DescribeLogDirsTopic { name: name.into(), partitions }
        });
        let node = &self.cluster.node;
        let log_dir = node.config().data_dir().display().to_string();
        let result = DescribeLogDirsResult {
            error_code: ErrorCode::NONE,
            log_dir,
            topics: topics.collect(),
            total_bytes: node.disk_bytes().and_then(|it| it.try_into().ok()).unwrap_or(-1),
            usable_bytes: node.room_bytes().try_into().unwrap_or(-1),
            is_cordoned: false,
        };
        DescribeLogDirsResponse { results: vec![result], ..Default::default() }
    }
}
