//! Bootstrap: whether a node without groups may create its first ones.
//!
//! ```text
//! every listed node has answered, and none has other data ─→ Agree: durable, then sent
//!     every bootstrap node has agreed to the same ─→ Found   else ─→ Wait, and for whom
//! ```
//!
//! Two nodes that start empty beside a third one with data would elect a leader over an empty log, and
//! what was acknowledged would be gone from view. So a blank node creates nothing beside data that its
//! groups do not continue, nor beside silence: no majority is enough, for the data may be with the rest.
//!
//! A file may be older than its cluster, and list none of the members that have the data. Those dial the node. So a blank
//! node listens for [`LISTEN`] first, and bootstraps nothing once a node with groups has called.
//!
//! Promise: groups are bootstrapped only by directories that all agreed, durably, to the same set of
//! directories. An agreement is given up only when every node in it has answered, and none of them has
//! bootstrapped. A node that has groups says with which nodes it bootstrapped them, so that a late one joins.
//! A directory that was wiped is another one: the others agree anew, or refuse it.
//! Not here: nodes that have groups, which create further ones at once; how the nodes talk
//! ([`crate::wire::bootstrap_wire`]), and what they write (the storage).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{fmt, io};

use crate::entry::Member;
use crate::ids::{GroupId, NodeId};
use crate::mutation::Mutation;
use crate::ports::Contact;

/// How long a blank node listens for members of an existing cluster. These dial it every 1.2 s at least.
pub const LISTEN: Duration = Duration::from_secs(2);

/// The nodes that found groups together, each with the number of its data directory.
pub type BootstrapNodes = BTreeMap<NodeId, u64>;

/// What the bootstrap nodes agree to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Agreement {
    /// The participants; empty if nothing was agreed.
    pub founders: BootstrapNodes,
    /// Listed nodes that are left out because an operator said that they will never answer.
    pub without: BTreeSet<NodeId>,
}

/// A group that was asked for on a node that may not create it yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredGroup {
    /// The group.
    pub group: GroupId,
    /// Its name: 1 to 255 bytes.
    pub name: String,
    /// Its first members.
    pub members: Vec<Member>,
}

/// What a node remembers of the bootstrap across restarts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BootstrapRecord {
    /// What it agreed to last.
    pub agreement: Agreement,
    /// Groups that its program asked for; those of the configuration are asked for at every start.
    pub wishes: Vec<DesiredGroup>,
}

/// Keeps a node's [`BootstrapRecord`]. Both writes may block for a sync.
pub trait BootstrapStore: Send + Sync + 'static {
    /// Replaces the record, durably.
    ///
    /// # Errors
    /// What the disk said; the old or the new one is there.
    fn save(&self, record: &BootstrapRecord) -> io::Result<()>;

    /// As [`BootstrapStore::save`], before the first group is created. From now on this node's groups depend on
    /// what its peers remember: each bootstrap node is held to the directory that it agreed with.
    ///
    /// # Errors
    /// As for [`BootstrapStore::save`]; no group may be created.
    fn found(&self, record: &BootstrapRecord) -> io::Result<()>;

    /// Whether `peer` is known by this data directory, or not at all.
    fn knows(&self, peer: NodeId, data: u64) -> bool;
}

/// The status that nodes exchange while at least one of the two has no groups.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BootstrapStatus {
    /// The number of its data directory.
    pub data: u64,
    /// The nodes that its configuration lists, itself included.
    pub listed: BTreeSet<NodeId>,
    /// What it agreed to, durably.
    pub agreement: Agreement,
    /// Whether it has groups to bootstrap.
    pub has_wishes: bool,
    /// The groups that it stores, each with the nodes of its members. Without any it is blank.
    pub stored: BTreeMap<GroupId, BTreeSet<NodeId>>,
    /// Grows with each change in one incarnation of the node: of two, the one with less is old news.
    pub revision: u64,
}

impl BootstrapStatus {
    fn is_blank(&self) -> bool {
        self.stored.is_empty()
    }
}

/// A node that the bootstrap waits for, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitsFor {
    /// The node.
    pub node: NodeId,
    /// Why.
    pub reason: WaitReason,
}

/// Why the bootstrap waits for a node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitReason {
    /// It has not answered: it may have data.
    Silent,
    /// It refuses this node, which it does not list.
    Unlisted,
    /// It knows this node by another data directory.
    Foreign,
    /// It runs an older version, which cannot say whether it has data.
    Older,
    /// Its configuration lists other nodes.
    Differs {
        /// Those that it lists.
        listed: BTreeSet<NodeId>,
    },
    /// It has data that this node's configuration does not continue.
    HasData {
        /// A group that it has.
        group: GroupId,
        /// The nodes of that group's members; none while it cannot say.
        nodes: BTreeSet<NodeId>,
    },
    /// It is about to agree.
    Undecided,
    /// An operator asked it to bootstrap groups without this node, which answers.
    LeavesOut {
        /// The node that it leaves out.
        node: NodeId,
    },
    /// This node agreed to bootstrap groups with it, and its configuration no longer lists it.
    Dropped,
    /// It belongs to an existing cluster of this name, which this node joins instead.
    Member,
}

impl fmt::Display for WaitsFor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.node;
        match &self.reason {
            WaitReason::Silent => write!(f, "node {node} has not answered"),
            WaitReason::Unlisted => write!(f, "node {node} does not list this node"),
            WaitReason::Foreign => {
                write!(f, "node {node} refuses this data directory: this node had another one")
            }
            WaitReason::Older => write!(f, "node {node} runs an older version"),
            WaitReason::Differs { listed } => {
                write!(f, "files differ: node {node} lists nodes {}", list(listed))
            }
            WaitReason::HasData { group, nodes } if nodes.is_empty() => {
                write!(f, "node {node} has data: group {group}")
            }
            WaitReason::HasData { group, nodes } => {
                write!(
                    f,
                    "node {node} has data: group {group} with members on nodes {}",
                    list(nodes)
                )
            }
            WaitReason::Member => {
                write!(f, "node {node} belongs to an existing cluster, which this node joins")
            }
            WaitReason::Undecided => write!(f, "node {node} has not agreed yet"),
            WaitReason::LeavesOut { node: out } => {
                write!(
                    f,
                    "node {node} was asked to bootstrap groups without node {out}, which answers"
                )
            }
            WaitReason::Dropped => {
                write!(
                    f,
                    "node {node} agreed to bootstrap groups with this node, which no longer lists it"
                )
            }
        }
    }
}

fn list(nodes: &BTreeSet<NodeId>) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",")
}

/// Why a node cannot be left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LeaveOutError {
    /// It is not one of the other nodes of the configuration.
    #[error("node {node} is not another node of this node's configuration")]
    NotListed {
        /// The node.
        node: NodeId,
    },
    /// This node has groups: it waits for nobody.
    #[error("this node has its groups and waits for no other node")]
    Founded,
    /// It is there: it can agree, or has data.
    #[error("node {node} answers: only a node that is gone for good can be left out")]
    Answers {
        /// The node.
        node: NodeId,
    },
}

/// The next step of a blank node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Nothing: nobody has groups to bootstrap.
    Idle,
    /// Wait for these nodes.
    Wait(Vec<WaitsFor>),
    /// Make this durable, call [`Bootstrap::agreed`], and tell everybody.
    Agree(Agreement),
    /// Make the agreement durable, and create the groups, each on these nodes.
    Found(Agreement, BTreeMap<GroupId, BTreeSet<NodeId>>),
}

/// A blank node on its way to its first groups.
#[derive(Debug, Clone)]
pub struct Bootstrap {
    node: NodeId,
    data: u64,
    listed: BTreeSet<NodeId>,
    agreement: Agreement,
    desired: BTreeMap<GroupId, BTreeSet<NodeId>>,
    /// What each connected node said last.
    peers: BTreeMap<NodeId, BootstrapStatus>,
    /// Members of an existing cluster that the configuration does not list.
    members: BTreeSet<NodeId>,
    revision: u64,
}

impl Bootstrap {
    /// A node with the data directory `data` that lists `listed`, and what it had agreed to.
    pub fn new(
        node: NodeId,
        data: u64,
        listed: impl IntoIterator<Item = NodeId>,
        agreement: Agreement,
    ) -> Self {
        let listed = listed.into_iter().chain([node]).collect();
        let (desired, peers, members) = Default::default();
        Self { node, data, listed, agreement, desired, peers, members, revision: 0 }
    }

    /// What this node tells the others; `stored` are its groups.
    pub fn status(&self, stored: BTreeMap<GroupId, BTreeSet<NodeId>>) -> BootstrapStatus {
        BootstrapStatus {
            data: self.data,
            listed: self.listed.clone(),
            agreement: self.agreement.clone(),
            has_wishes: !self.desired.is_empty(),
            stored,
            revision: self.revision,
        }
    }

    /// Whether there is nobody to ask.
    pub fn is_alone(&self) -> bool {
        let mut others = self.listed.iter().chain(self.agreement.founders.keys());
        self.members.is_empty()
            && others.all(|node| *node == self.node || self.agreement.without.contains(node))
    }

    /// A member of an existing cluster has called, or was found. Returns whether it is one that the configuration does
    /// not list: the others are asked anyway.
    pub fn met_member(&mut self, node: NodeId) -> bool {
        let is_unlisted = !self.listed.contains(&node);
        self.members.extend(is_unlisted.then_some(node));
        is_unlisted
    }

    /// What keeps this node from the existing cluster that it has met; empty if it has met none.
    pub fn joins(&self, contact: &dyn Fn(NodeId) -> Contact) -> Vec<WaitsFor> {
        let reason = |node| match contact(node) {
            Contact::Unlisted => WaitReason::Unlisted,
            Contact::Foreign => WaitReason::Foreign,
            _ => WaitReason::Member,
        };
        self.members.iter().map(|node| WaitsFor { node: *node, reason: reason(*node) }).collect()
    }

    /// Whether a connected node has groups, as far as it said.
    pub fn has_groups(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| !peer.is_blank())
    }

    /// What was agreed to last.
    pub fn agreement(&self) -> &Agreement {
        &self.agreement
    }

    /// A group is to be bootstrapped with members on `nodes`.
    pub fn desire_group(&mut self, group: GroupId, nodes: BTreeSet<NodeId>) {
        self.desired.insert(group, nodes);
        self.revision += 1;
    }

    /// A connected node said this. When one connection takes another's place, it may come late.
    pub fn heard(&mut self, node: NodeId, status: BootstrapStatus) {
        let is_old = |known: &BootstrapStatus| known.revision > status.revision;
        if !self.peers.get(&node).is_some_and(is_old) {
            self.peers.insert(node, status);
        }
    }

    /// The connection to a node ended: what it said no longer counts.
    pub fn lost(&mut self, node: NodeId) {
        self.peers.remove(&node);
    }

    /// An operator says that `nodes` will never answer. The others are notified, and leave out those that do not
    /// answer them either.
    ///
    /// # Errors
    /// A node that is not listed, or that answers; nothing has changed.
    pub fn leave_out(
        &mut self,
        nodes: &BTreeSet<NodeId>,
        contact: &dyn Fn(NodeId) -> Contact,
    ) -> Result<(), LeaveOutError> {
        for node in nodes.iter().copied() {
            let is_known =
                self.listed.contains(&node) || self.agreement.founders.contains_key(&node);
            if node == self.node || !is_known {
                return Err(LeaveOutError::NotListed { node });
            }
            if !self.is_silent(node, contact) {
                return Err(LeaveOutError::Answers { node });
            }
        }
        self.agreement.without.extend(nodes);
        self.revision += 1;
        Ok(())
    }

    /// What [`Step::Agree`] asked for is durable.
    pub fn agreed(&mut self, agreement: Agreement) {
        self.agreement = agreement;
        self.revision += 1;
    }

    /// What to do now.
    pub fn next(&self, contact: &dyn Fn(NodeId) -> Contact) -> Step {
        if let Some(step) = self.join() {
            return step;
        }
        if !self.members.is_empty() {
            return Step::Wait(self.joins(contact));
        }
        if self.desired.is_empty() && !self.peers.values().any(|peer| peer.has_wishes) {
            return Step::Idle;
        }
        let without = self.left_out(contact);
        let mut asked: BTreeSet<NodeId> = self
            .listed
            .iter()
            .chain(self.agreement.founders.keys())
            .filter(|node| **node != self.node && !without.contains(node))
            .copied()
            .collect();
        if Mutation::SilenceIsConsent.is_on()
            || Mutation::BootstrapByMajority.is_on() && self.peers.len() * 2 >= asked.len()
        {
            asked.retain(|node| self.peers.contains_key(node));
        }
        let mut waits: Vec<_> =
            asked.iter().filter_map(|node| self.question(*node, &without, contact)).collect();
        let groups = self.groups(&without);
        waits.extend(groups.as_ref().err().into_iter().flatten().cloned());
        waits.sort_by_key(|wait| wait.node);
        let Some(groups) = groups.ok().filter(|_| waits.is_empty()) else {
            return Step::Wait(waits);
        };
        let others = asked.iter().map(|node| (*node, self.peers[node].data));
        let founders: BootstrapNodes = others.chain([(self.node, self.data)]).collect();
        let agreement = Agreement { founders, without };
        if agreement.founders.len() > 1 && agreement != self.agreement {
            return Step::Agree(agreement);
        }
        let is_undecided = |node: &&NodeId| {
            let peer = &self.peers[*node];
            peer.is_blank() && peer.agreement.founders != agreement.founders
        };
        let undecided = asked.iter().filter(is_undecided);
        let undecided: Vec<_> =
            undecided.map(|node| WaitsFor { node: *node, reason: WaitReason::Undecided }).collect();
        match (undecided.is_empty(), self.desired.is_empty()) {
            (false, _) => Step::Wait(undecided),
            (true, true) => Step::Idle,
            (true, false) => Step::Found(agreement, groups),
        }
    }

    /// A node that bootstrapped groups had the agreement of every bootstrap node: this node, if it was one of them,
    /// follows without asking anybody. Its directory has never voted.
    fn join(&self) -> Option<Step> {
        let is_fellow = |peer: &&BootstrapStatus| {
            !peer.is_blank() && peer.agreement.founders.get(&self.node) == Some(&self.data)
        };
        let agreement = &self.peers.values().find(is_fellow)?.agreement;
        if self.desired.is_empty() {
            return Some(Step::Idle);
        }
        let unlisted = agreement.founders.keys().filter(|node| !self.listed.contains(node));
        let mut waits: Vec<_> =
            unlisted.map(|node| WaitsFor { node: *node, reason: WaitReason::Dropped }).collect();
        match self.groups(&agreement.without) {
            Ok(groups) if waits.is_empty() => Some(Step::Found(agreement.clone(), groups)),
            Ok(_) => Some(Step::Wait(waits)),
            Err(others) => {
                waits.extend(others);
                Some(Step::Wait(waits))
            }
        }
    }

    /// Nodes that an operator said will never answer: here, which counts for good, for an agreement must not
    /// come back once it was given up; or at another blank node, if they do not answer here either.
    fn left_out(&self, contact: &dyn Fn(NodeId) -> Contact) -> BTreeSet<NodeId> {
        let blank = self.peers.values().filter(|peer| peer.is_blank());
        let said = blank.flat_map(|peer| &peer.agreement.without).copied();
        let silent = said.filter(|node| *node != self.node && self.is_silent(*node, contact));
        silent.chain(self.agreement.without.iter().copied()).collect()
    }

    fn is_silent(&self, node: NodeId, contact: &dyn Fn(NodeId) -> Contact) -> bool {
        !self.peers.contains_key(&node) && contact(node) == Contact::Unreached
    }

    /// The reason to wait for a node, if there is one.
    fn question(
        &self,
        node: NodeId,
        without: &BTreeSet<NodeId>,
        contact: &dyn Fn(NodeId) -> Contact,
    ) -> Option<WaitsFor> {
        let reason = match self.peers.get(&node) {
            Some(peer) if peer.listed != self.listed => {
                WaitReason::Differs { listed: peer.listed.clone() }
            }
            Some(peer) if !peer.is_blank() => return None,
            Some(peer) => {
                let node = *peer.agreement.without.difference(without).next()?;
                WaitReason::LeavesOut { node }
            }
            None if !self.listed.contains(&node) => WaitReason::Dropped,
            None => match contact(node) {
                Contact::Unreached | Contact::Connected => WaitReason::Silent,
                Contact::Unlisted => WaitReason::Unlisted,
                Contact::Foreign => WaitReason::Foreign,
                Contact::Older => WaitReason::Older,
            },
        };
        Some(WaitsFor { node, reason })
    }

    /// The nodes of each group that is to be bootstrapped. One that is stored somewhere is continued with the
    /// members that it has, if this node is one of them.
    ///
    /// # Errors
    /// Nodes that store one of them without this node, or with other members than another node does.
    fn groups(
        &self,
        without: &BTreeSet<NodeId>,
    ) -> Result<BTreeMap<GroupId, BTreeSet<NodeId>>, Vec<WaitsFor>> {
        let (mut groups, mut others) = (BTreeMap::new(), BTreeMap::new());
        for (group, desired) in &self.desired {
            let mut continued: Option<&BTreeSet<NodeId>> = None;
            for (node, peer) in &self.peers {
                let Some(stored) = peer.stored.get(group) else { continue };
                if stored.contains(&self.node) && continued.is_none_or(|nodes| nodes == stored) {
                    continued = Some(stored);
                } else if !Mutation::DataIgnored.is_on() {
                    let reason = WaitReason::HasData { group: *group, nodes: stored.clone() };
                    others.entry(*node).or_insert(WaitsFor { node: *node, reason });
                }
            }
            let new = || desired.difference(without).copied().collect();
            groups.insert(*group, continued.cloned().unwrap_or_else(new));
        }
        if others.is_empty() { Ok(groups) } else { Err(others.into_values().collect()) }
    }
}

#[cfg(test)]
mod tests;
