//! Redirect: a node that is cut off from a keyspace sends its clients to other nodes.
//!
//! etcd's clients take their endpoints in turn, and would spend a call's whole timeout at this one.
//!
//! Promise: only a call that has done nothing gets the refusal that clients repeat.
//! Not here: streams (`routing::stream_ends`).

use std::pin::Pin;
use std::time::Duration;

use polyraft::{GroupHandle, Node, Outage};
use polyraft_service::mutation::Mutation;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::handle::KeyspaceHandle;
use crate::limits::statuses;

/// Before a refusal. A client without another endpoint then takes longer than its timeout to use up its retries.
pub(crate) const REFUSAL_PAUSE: Duration = Duration::from_millis(100);
/// Between two checks while a call waits. It ends once two in a row find the node cut off.
const POLL_INTERVAL: Duration = Duration::from_millis(400);

pub(crate) fn knows_leader(node: &Node, group: &GroupHandle) -> bool {
    group.status().leader.is_some() || node.fitness().leader_by_detour(group.id()).is_some()
}

impl KeyspaceHandle {
    pub fn is_cut_off(&self) -> bool {
        self.commons.node.fitness().is_out_of_reach(self.group.id())
            && !Mutation::NoRedirect.is_on()
    }

    /// Whether this node knows of a leader, be it only by a detour.
    pub fn knows_leader(&self) -> bool {
        knows_leader(&self.commons.node, &self.group)
    }

    /// The outage that stops writes while there is a leader. A full disk and the quota are left out: the NOSPACE alarm reports them.
    pub fn write_outage(&self) -> Option<Outage> {
        let outage = self.commons.node.fitness().write_outage(self.group.id());
        outage.filter(|it| !matches!(it, Outage::NoSpace { .. } | Outage::AtQuota))
    }

    /// Whether the node is cut off, and may bypass its replica. Even a serializable read then waits for other nodes.
    pub(super) fn may_wait_for_others(&self) -> bool {
        let node = &self.commons.node;
        self.is_cut_off() && !node.fitness().keeps_up(node.id())
    }

    /// Runs a `call` that needs the leader, and that has not begun. If the node is cut off meanwhile, the error is `abandoned`.
    pub(super) async fn unless_cut_off<T>(
        &self,
        call: Pin<&mut impl Future<Output = T>>,
        abandoned: fn() -> Status,
    ) -> Result<T, Status> {
        if self.is_cut_off() {
            sleep(REFUSAL_PAUSE).await;
            if self.is_cut_off() {
                return Err(statuses::no_connection());
            }
        }
        self.until_cut_off(call, abandoned).await
    }

    /// The same for a call that may succeed at once without the leader.
    pub(super) async fn until_cut_off<T>(
        &self,
        mut call: Pin<&mut impl Future<Output = T>>,
        abandoned: fn() -> Status,
    ) -> Result<T, Status> {
        let mut was_cut_off = false;
        loop {
            if let Ok(answer) = timeout(POLL_INTERVAL, &mut call).await {
                return Ok(answer);
            }
            let is_cut_off = self.is_cut_off();
            if std::mem::replace(&mut was_cut_off, is_cut_off) && is_cut_off {
                return Err(abandoned());
            }
        }
    }
}
