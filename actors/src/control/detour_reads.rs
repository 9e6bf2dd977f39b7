//! Detour reads: whether the groups behind a faulty link have leaders, and which. Their reports do not pass a broken one.
//!
//! ```text
//! a group with a detour ─→ a read through another replica ─┬→ its answer names the leader
//!                                                          └→ it fails: the group counts as having none
//! ```
//!
//! Promise: nothing is asked while this node's links are sound.

use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::error::ReadError;
use polyraft_core::wire::message::Freshness;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::directory::router::GroupRouter;
use crate::node::node_parts::NodeParts;

/// Election timeouts for one read.
const READ_TIMEOUTS: u32 = 2;
/// Reads that begin together.
const READS_MAX: usize = 64;
/// How often they do in an election timeout, at most.
const STARTS_PER_TIMEOUT: u32 = 10;
/// How often a node without detours checks for them in an election timeout.
const CHECKS_PER_TIMEOUT: u32 = 2;

/// Never ends.
pub(crate) async fn run(parts: Arc<NodeParts>) {
    let (fitness, mut has_read) = (&parts.directory.fitness, false);
    loop {
        // The first read must end before services give up their streams, which they do after an election timeout.
        let pause = parts.election_timeout();
        sleep(if has_read { pause } else { pause / CHECKS_PER_TIMEOUT }).await;
        let routers = with_detours(&parts);
        has_read = !routers.is_empty();
        fitness
            .detour_reads()
            .retain(|group, _| routers.binary_search_by_key(group, GroupRouter::id).is_ok());
        let mut reads = JoinSet::new();
        for some in routers.chunks(READS_MAX) {
            for router in some {
                reads.spawn(read(parts.clone(), router.clone()));
            }
            sleep(parts.election_timeout() / STARTS_PER_TIMEOUT).await;
        }
        reads.join_all().await;
    }
}

/// By ascending ids.
fn with_detours(parts: &NodeParts) -> Vec<GroupRouter> {
    let directory = &parts.directory;
    let conditions = directory.fitness.conditions();
    if conditions.faulty_links().next().is_none() && conditions.avoided_peers().is_empty() {
        return Vec::new();
    }
    drop(conditions);
    let mut groups = directory.elsewhere.ids();
    groups.retain(|group| *group != REGISTRY_GROUP);
    groups.extend(directory.groups().into_iter().map(|(group, _)| group));
    groups.sort_unstable();
    groups.dedup();
    let router = |group| {
        let name = parts.status_anywhere(group)?.name;
        let (shared, clock) = (directory.clone(), parts.clock.clone());
        match directory.group(group) {
            Some(cell) => Some(GroupRouter::here(group, cell, shared, clock)),
            None => GroupRouter::named(&name, shared, clock).filter(|it| it.id() == group),
        }
    };
    groups.into_iter().filter(|group| parts.has_detour(*group)).filter_map(router).collect()
}

async fn read(parts: Arc<NodeParts>, router: GroupRouter) {
    let (directory, group) = (&parts.directory, router.id());
    let deadline = READ_TIMEOUTS * parts.election_timeout();
    let answer = router.read(Bytes::new(), Freshness::Latest, deadline).await;
    let own = directory.group(group).map(|cell| directory.route_around(&cell));
    let told = own.or_else(|| directory.elsewhere.group(group)).map(|route| route.status());
    // The link may have recovered meanwhile.
    let leader = told.and_then(|told| Some((told.leader?, told.term)));
    let leader = leader.filter(|(leader, _)| directory.elsewhere.is_avoided(*leader));
    let mut reads = directory.fitness.detour_reads();
    match answer {
        // The machine is asked only after a quorum has confirmed its leader.
        Ok(_) | Err(ReadError::Query { .. }) if leader.is_some() => reads.insert(group, leader),
        Ok(_) | Err(ReadError::Query { .. } | ReadError::Overloaded { .. }) => reads.remove(&group),
        Err(_) => reads.insert(group, None),
    };
}
