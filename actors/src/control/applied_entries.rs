//! Applied entries: has those that are damaged compacted, once the state that has them is verified.
//!
//! ```text
//! the log knows of a bad entry ─applied and durable→ the replica reads all of its state ─sound→ it is rebuilt, and compacts
//! ```
//!
//! Promise: beside a damaged state the log stays whole. It may have the only copy of an entry that a peer needs.
//! Not here: damaged entries that the state lacks (`entry_repair`).

use std::sync::Arc;
use std::time::Duration;

use polyraft_core::ids::{GroupId, LogIndex};
use tokio::time::sleep;

use crate::control::scrub::verify_replica;
use crate::node::node_parts::NodeParts;
use crate::runtime::guard::{Kill, KillMode};
use crate::runtime::mailbox::deliver_fact;

/// After a state could not be verified.
const FAILED_PAUSE: Duration = Duration::from_secs(10);

/// Has [`run`] look at the damaged entries, if there are any.
pub(super) fn wake(parts: &NodeParts) {
    if parts.actors().is_some_and(|actors| !actors.reader.bad_entries().is_empty()) {
        parts.slots.cluster.bad_entries.notify_one();
    }
}

/// Never ends.
pub(super) async fn run(parts: Arc<NodeParts>) {
    loop {
        parts.slots.cluster.bad_entries.notified().await;
        let all = parts.actors().map(|actors| actors.reader.bad_entries()).unwrap_or_default();
        let mut has_failed = false;
        for (group, bad) in all {
            let Some(bad) = last_durable(&parts, group, &bad) else { continue };
            match verify_replica(&parts, parts.node, group).await {
                Ok(()) => compact(&parts, group, bad),
                Err(why) => {
                    tracing::warn!(%group, index = %bad, %why, "a damaged entry stays in the log for now");
                    has_failed = true;
                }
            }
        }
        if has_failed {
            sleep(FAILED_PAUSE).await;
        }
    }
}

/// The last of these entries that a replica without known damage has applied, once that is durable.
fn last_durable(parts: &NodeParts, group: GroupId, bad: &[LogIndex]) -> Option<LogIndex> {
    let addrs = parts.directory.group(group).filter(|cell| !cell.has_known_damage())?.addrs()?;
    let last = *bad.iter().rfind(|index| **index <= addrs.desk.progress.applied())?;
    addrs.desk.request_durable(last).then_some(last)
}

fn compact(parts: &NodeParts, group: GroupId, bad: LogIndex) {
    if let Some(cell) = parts.directory.group(group)
        && let Some(addrs) = cell.addrs()
    {
        cell.allow_compaction(bad);
        deliver_fact(&addrs.group, Kill { mode: KillMode::Stop });
    }
}
