//! Attempts: one call's way from node to node, and when it gives up.

use std::collections::BTreeSet;
use std::time::Duration;

use polyraft_core::ids::NodeId;
use polyraft_core::status::Health;
use tokio::time::{Instant, sleep};

use super::{ASK_PAUSE, GroupRouter, Wait};

/// How long faulted replicas are asked again: they resume within it after a command was skipped.
const FAULTED_WAIT: Duration = Duration::from_secs(2);
/// Refused detours after which a slow leader is asked itself. They take a second, in which followers learn of the faulty link.
const DETOURS_MAX: u32 = 100;

#[derive(Default)]
pub(super) struct Attempts {
    pub count: u32,
    /// Those of them that went around the leader.
    detours: u32,
    /// The nodes whose last answer was that their replica is faulted.
    faulted: BTreeSet<NodeId>,
    /// The first node that has left a query unanswered for long, or whose replica has got stuck. The query may be the cause.
    pub stuck_on: Option<NodeId>,
}

/// Why no further node is asked.
pub(super) enum GivenUp {
    Late,
    /// Most replicas are faulted, and nobody leads. Only an operator can end that.
    Faulted,
}

impl Attempts {
    /// `node` has refused the call.
    pub fn refused_by(&mut self, node: NodeId, is_faulted: bool) {
        let _ = if is_faulted { self.faulted.insert(node) } else { self.faulted.remove(&node) };
    }

    /// Whether no follower seems able to pass the call on.
    pub fn have_detours_failed(&self) -> bool {
        self.detours >= DETOURS_MAX
    }

    /// Returns when another node may be asked: the second one at once, later ones after a pause.
    pub async fn next(&mut self, group: &GroupRouter, wait: Wait) -> Result<(), GivenUp> {
        self.count += 1;
        self.detours += u32::from(group.avoids_leader());
        if self.count > 1 {
            sleep(ASK_PAUSE).await;
        }
        let is_late = Instant::now() >= wait.until;
        if (is_late || wait.deadline - wait.left() >= FAULTED_WAIT) && self.are_most_faulted(group)
        {
            return Err(GivenUp::Faulted);
        }
        if is_late { Err(GivenUp::Late) } else { Ok(()) }
    }

    fn are_most_faulted(&self, group: &GroupRouter) -> bool {
        let Some(route) = group.directory.elsewhere.group(group.id) else { return false };
        let own = usize::from(matches!(group.status().health, Health::Faulted(_)));
        2 * (self.faulted.len() + own) > route.status().configuration.members.len()
            && group.leaders().of(group.id).is_none()
    }
}
