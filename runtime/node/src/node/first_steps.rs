//! First steps: what a program does between the start of its node and its first proposal.

use std::time::Duration;

use polyraft_actors::control::{readiness, registry_client};
use polyraft_core::cluster::registry::{Refusal, Registry, RegistryError};
use tokio::time::{Instant, sleep, timeout};

use crate::group_handle::GroupHandle;
use crate::node::Node;
use crate::node_error::NotReady;

const READY_POLL: Duration = Duration::from_millis(50);
/// How long a node that serves waits for single groups.
const GROUPS_MAX: Duration = Duration::from_secs(5);
/// How long a group's creation is repeated while the registry does not answer.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Longest that a known group waits for the registry to confirm it.
const CONFIRM_MAX: Duration = Duration::from_secs(1);

impl Node {
    /// Waits until the node serves: its cluster has a registry, which this call bootstraps, and its replicas vote. Call it on
    /// every node after [`Node::start`]. A new cluster needs all its nodes, later a majority is enough.
    ///
    /// It waits up to 5 s more for every group to have a leader. A group that stays without one, or is faulted, does not keep the
    /// others from being served: it is logged, and [`Node::unready`] names it.
    ///
    /// # Errors
    /// What is still missing after `within`; at once if the node is stopped, fenced or removed, or its disk has failed.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// See [`Node::ensure_group`].
    pub async fn ready(&self, within: Duration) -> Result<(), NotReady> {
        let (mut reasons, began) =
            (vec!["the registry is being bootstrapped".to_owned()], Instant::now());
        let wait = async {
            loop {
                reasons = self.obstacles().await;
                if reasons.is_empty() || self.is_out() {
                    return;
                }
                sleep(READY_POLL).await;
            }
        };
        let _ = timeout(within, wait).await; // The reasons say how it ended.
        if !reasons.is_empty() {
            return Err(NotReady { node: self.id(), reasons });
        }
        let until = Instant::now() + GROUPS_MAX.min(within.saturating_sub(began.elapsed()));
        while !self.is_out() {
            let [first, rest @ ..] = &self.unready()[..] else { return Ok(()) };
            if Instant::now() >= until {
                tracing::warn!(first, more = rest.len(), "the node is ready, but not every group");
                return Ok(());
            }
            sleep(READY_POLL).await;
        }
        Err(NotReady { node: self.id(), reasons: vec![self.out().await] })
    }

    async fn obstacles(&self) -> Vec<String> {
        if self.parts().is_stopping() {
            return vec!["it was stopped".to_owned()];
        }
        let founded = self.found_registry().await;
        let mut reasons = readiness::unready_as_node(self.parts());
        reasons.extend(founded.err().map(|error| error.to_string()));
        if reasons.is_empty() && self.parts().registry_view().confirmed().is_none() {
            reasons.push("the registry has not answered yet".to_owned());
        }
        reasons
    }

    /// The group with this name, which is created if it is missing: with a replica on every node, up to seven. Any number of
    /// nodes may call it at once, at every start. To choose a group's nodes, see [`Node::add_spread_group`].
    ///
    /// # Errors
    /// See [`RegistryError`]. A registry that does not answer is asked again for 30 s. A group that this node knows needs none.
    ///
    /// # Cancellation
    /// Dropping the future is safe; the group may be created all the same.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// node.ready(std::time::Duration::from_secs(60)).await?;
    /// node.ensure_group("orders").await?.propose("add apple").await?;
    /// # Ok(()) }
    /// ```
    pub async fn ensure_group(&self, name: &str) -> Result<GroupHandle, RegistryError> {
        if let Some(group) = self.group(name) {
            // It may have been removed a moment ago. Without a quorum, what this node knows stands.
            let _ = registry_client::catch_up(self.parts(), CONFIRM_MAX).await;
            if group.is_known() {
                return Ok(group);
            }
        }
        Registry::check_name(name)?;
        let until = Instant::now() + RETRY_MAX;
        loop {
            let outcome = tokio::select! {
                biased;
                why = self.out() => return Err(RegistryError::Unavailable(why)),
                outcome = self.add_or_find(name) => outcome,
            };
            if !matches!(outcome, Err(RegistryError::Unavailable(_))) || Instant::now() >= until {
                return outcome;
            }
            sleep(READY_POLL).await;
        }
    }

    /// Waits until this node is out of service, and says so.
    async fn out(&self) -> String {
        while !self.is_out() {
            sleep(READY_POLL).await;
        }
        format!("node {} is out of service", self.id())
    }

    fn is_out(&self) -> bool {
        self.parts().is_stopping()
            || self.is_removed()
            || self.fenced().or(self.storage_failure()).is_some()
    }

    async fn add_or_find(&self, name: &str) -> Result<GroupHandle, RegistryError> {
        let id = match self.add_group(name, []).await {
            Err(RegistryError::Refused(Refusal::NameTaken(id))) => id,
            added => added?,
        };
        Ok(self.find_group(name).await?.ok_or(Refusal::RemovedGroup(id))?)
    }
}
