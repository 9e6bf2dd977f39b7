//! An epoch of support between two nodes is unbroken, and no node counts on an epoch or an incarnation of a peer that is over.
//!
//! Source: [`polyraft_core::cluster::node_support`].

use std::collections::BTreeMap;

use polyraft_core::cluster::node_support::{Epoch, NodeHeartbeat, NodeIncarnation};
use polyraft_core::cluster::peer_data::DataMark;
use polyraft_core::ids::NodeId;

use super::Violation;

/// Every support so far.
#[derive(Debug, Default)]
pub struct UnbrokenSupport {
    given: BTreeMap<(u64, NodeId), Given>,
    /// By node and peer: the peer's data, and the latest incarnation of it.
    heard: BTreeMap<(NodeId, NodeId), (u64, NodeIncarnation)>,
}

/// What the node with one data directory gives one peer.
#[derive(Debug, Default)]
struct Given {
    present: Option<Epoch>,
    ended: Option<Epoch>,
}

impl UnbrokenSupport {
    /// The node with the directory `data` supports `peer` in `epoch`, or does not.
    ///
    /// # Errors
    /// That epoch had ended.
    pub fn gives(
        &mut self,
        data: u64,
        peer: NodeId,
        epoch: Option<Epoch>,
    ) -> Result<(), Violation> {
        let given = self.given.entry((data, peer)).or_default();
        if given.present != epoch {
            given.ended = given.ended.max(given.present);
            given.present = epoch;
        }
        if epoch.is_none() || epoch > given.ended {
            return Ok(());
        }
        let what = format!("n{peer} is supported in {epoch:?}, but {:?} has ended", given.ended);
        Err(Violation::new("unbroken support", what))
    }

    /// `node` still counts on the support of `peer` in `epoch`. Only for clocks that are at most 10 % wrong.
    ///
    /// # Errors
    /// The process that gave that support has ended it.
    pub fn relies(
        &self,
        (node, peer): (NodeId, NodeId),
        epoch: Epoch,
        giver: &DataMark,
    ) -> Result<(), Violation> {
        let is_same_incarnation =
            self.heard.get(&(node, peer)) == Some(&(giver.data, giver.incarnation));
        let ended = self.given.get(&(giver.data, node)).and_then(|given| given.ended);
        if !is_same_incarnation || Some(epoch) > ended {
            return Ok(());
        }
        let what = format!("n{node} counts on n{peer} in {epoch:?}, which has ended");
        Err(Violation::new("unbroken support", what))
    }

    /// `node` has had a heartbeat of `peer`, and counts on its support in `epoch`, or does not.
    ///
    /// # Errors
    /// That epoch is of an incarnation that `node` knows to be over.
    pub fn counts(
        &mut self,
        (node, peer): (NodeId, NodeId),
        heartbeat: &NodeHeartbeat,
        epoch: Option<Epoch>,
    ) -> Result<(), Violation> {
        let (data, incarnation) = self.heard.entry((node, peer)).or_default();
        *incarnation =
            if *data == heartbeat.data { heartbeat.life.max(*incarnation) } else { heartbeat.life };
        *data = heartbeat.data;
        if epoch.is_none_or(|epoch| epoch.life >= *incarnation) {
            return Ok(());
        }
        let what = format!(
            "n{node} counts on n{peer} in {epoch:?}, but knows of incarnation {incarnation}"
        );
        Err(Violation::new("unbroken support", what))
    }
}
