//! Unseen leaders: whether the groups behind a broken link have one. Their reports do not pass that link.
//!
//! ```text
//! a replica here, no report, a detour ─→ a read through another replica ─fails→ the group counts as having no leader
//! ```
//!
//! Promise: nothing is asked while this node's links are sound.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::error::ReadError;
use polyraft_core::wire::message::Freshness;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::directory::router::GroupRouter;
use crate::node::node_parts::NodeParts;

/// Election timeouts between two rounds, and for one read.
const ROUND_TIMEOUTS: u32 = 2;
/// Reads under way.
const READS_MAX: usize = 64;

/// Never ends.
pub(crate) async fn run(parts: Arc<NodeParts>) {
    let (directory, interval) = (&parts.directory, ROUND_TIMEOUTS * parts.election_timeout());
    loop {
        sleep(interval).await;
        let has_faulty_links = directory.fitness.conditions().faulty_links().next().is_some();
        let mut unseen = if has_faulty_links { directory.groups() } else { Vec::new() };
        unseen.retain(|(group, _)| {
            directory.leaders.of(*group).is_none() && parts.has_detour(*group)
        });
        let groups = BTreeSet::from_iter(unseen.iter().map(|(group, _)| *group));
        directory.fitness.unserved().retain(|group| groups.contains(group));
        for some in unseen.chunks(READS_MAX) {
            let mut reads = JoinSet::from_iter(some.iter().cloned().map(|(group, cell)| {
                let router = GroupRouter::here(group, cell, directory.clone(), parts.clock.clone());
                async move { (group, has_leader(router, interval).await) }
            }));
            while let Some(Ok((group, is_served))) = reads.join_next().await {
                let mut unserved = directory.fitness.unserved();
                let _ = if is_served { unserved.remove(&group) } else { unserved.insert(group) };
            }
        }
    }
}

/// The machine is asked only after a quorum has confirmed its leader. A refusal for overload proves no outage.
async fn has_leader(router: GroupRouter, deadline: Duration) -> bool {
    let answer = router.read(Bytes::new(), Freshness::Latest, deadline).await;
    matches!(answer, Ok(_) | Err(ReadError::Query { .. } | ReadError::Overloaded { .. }))
}
