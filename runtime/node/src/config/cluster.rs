//! What every node of a cluster must say alike: its name, its nodes, its timing, its groups.
//!
//! A type of its own, so that it is plain which half of a configuration file is copied to every
//! node and which half is written for one.

use std::collections::BTreeMap;

use polyraft_core::cluster::cluster_version::{NEWEST, WITH_REGISTRY};
use polyraft_core::cluster::topic::PartitionName;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::ports::PeerAddress;

use crate::config::error::{ConfigErrors, Findings};
use crate::config::profile::{EffectiveTiming, Profile, TimingConfig};

/// Longest cluster or group name, in bytes.
pub const NAME_BYTES_MAX: usize = 63;

/// The cluster as all of its nodes know it. Made by [`ClusterConfig::builder`]; valid by
/// construction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterConfig {
    name: String,
    nodes: Vec<PeerAddress>,
    join: Vec<String>,
    profile: Profile,
    timing: TimingConfig,
    explicit_bootstrap: bool,
    read_leases: bool,
    hold_version: Option<u32>,
    groups: Vec<GroupSpec>,
}

impl ClusterConfig {
    /// Starts a cluster called `name`: 1 to 63 of `a-z`, `0-9` and `-`. It is part of every node's
    /// certificate, so that nodes of two clusters never talk.
    ///
    /// # Examples
    /// See [`ClusterConfigBuilder`].
    pub fn builder(name: impl Into<String>) -> ClusterConfigBuilder {
        ClusterConfigBuilder { name: Some(name.into()), ..ClusterConfigBuilder::default() }
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its nodes and where they listen, ascending by id.
    pub fn nodes(&self) -> &[PeerAddress] {
        &self.nodes
    }

    /// Where a new node looks for members, if it lists none.
    pub fn join(&self) -> &[String] {
        &self.join
    }

    /// Whether a new node that knows of no other one bootstraps a cluster only if its data directory has the file `serve-alone`,
    /// which it deletes. So the first node of a cluster that has grown begins no second one on an empty disk. Default: no.
    pub fn explicit_bootstrap(&self) -> bool {
        self.explicit_bootstrap
    }

    /// Whether it lists a single node, and no member to join.
    pub(crate) fn is_alone(&self) -> bool {
        self.nodes.len() == 1 && self.join.is_empty()
    }

    /// The address of `node`, if it is in the cluster.
    pub fn address_of(&self, node: NodeId) -> Option<&str> {
        self.nodes.iter().find(|peer| peer.node == node).map(|peer| peer.address.as_str())
    }

    /// The profile that the timing started from.
    pub fn profile(&self) -> Profile {
        self.profile
    }

    /// The timing as asked for.
    pub fn timing(&self) -> &TimingConfig {
        &self.timing
    }

    /// The timing in force.
    pub fn effective_timing(&self) -> EffectiveTiming {
        self.timing.convert()
    }

    /// Whether a leader that a quorum has just followed answers linearizable reads without asking again. That relies on
    /// clocks that run equally fast, within 10 %. Default: yes.
    pub fn read_leases(&self) -> bool {
        self.read_leases
    }

    /// The [cluster version](crate::Node::cluster_version) does not rise above this by itself, so that every node can return to
    /// the release that it had before an upgrade. [`Upgrade::raise_version`](crate::Upgrade::raise_version) ends the upgrade.
    ///
    /// From 1 to this build's version. One node's setting holds the whole cluster. It does not lower the registry's version.
    /// Default: none, so that the version rises with the last upgraded node.
    pub fn hold_version(&self) -> Option<u32> {
        self.hold_version
    }

    /// Groups that exist from the cluster's first start, ascending by id.
    pub fn groups(&self) -> &[GroupSpec] {
        &self.groups
    }
}

/// A group that exists from the cluster's first start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSpec {
    id: GroupId,
    name: String,
    nodes: Vec<NodeId>,
}

impl GroupSpec {
    /// A group with a replica on every node of the cluster.
    pub fn new(id: GroupId, name: impl Into<String>) -> Self {
        Self { id, name: name.into(), nodes: Vec::new() }
    }

    /// Restricts it to `nodes`; none means every node of the cluster.
    ///
    /// # Examples
    /// See [`ClusterConfigBuilder`].
    #[must_use]
    pub fn on(mut self, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        self.nodes = nodes.into_iter().collect();
        self
    }

    /// Its kind, topic and index, if it is a partition. Choose the state machine by that kind.
    pub fn partition(&self) -> Option<PartitionName<'_>> {
        PartitionName::parse(&self.name)
    }

    /// Its id, unique in the cluster.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// Its name, unique in the cluster.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The nodes that hold a replica, ascending. In a built [`ClusterConfig`] never empty.
    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }
}

/// Collects a cluster's parts; nothing is checked before `build`.
///
/// # Examples
/// ```
/// # use polyraft::{ClusterConfig, GroupId, GroupSpec, NodeConfig, NodeId, Profile};
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = ClusterConfig::builder("shop")
///     .node(NodeId::new(1), "node1.example.com:7400")
///     .node(NodeId::new(2), "node2.example.com:7400")
///     .node(NodeId::new(3), "node3.example.com:7400")
///     .profile(Profile::Wan)
///     .group(GroupSpec::new(GroupId::new(1), "orders")) // On every node.
///     .group(GroupSpec::new(GroupId::new(2), "cache").on([NodeId::new(1)]));
/// let builder = NodeConfig::builder().cluster(cluster); // Its `build` checks the cluster too.
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Default)]
pub struct ClusterConfigBuilder {
    pub(crate) name: Option<String>,
    pub(crate) nodes: Vec<PeerAddress>,
    pub(crate) join: Vec<String>,
    pub(crate) profile: Profile,
    pub(crate) timing: Option<TimingConfig>,
    pub(crate) explicit_bootstrap: bool,
    pub(crate) read_leases: Option<bool>,
    pub(crate) hold_version: Option<u32>,
    pub(crate) groups: Vec<GroupSpec>,
}

impl ClusterConfigBuilder {
    /// Adds a node that listens at `address`, a `host:port`; the host is resolved on every dial.
    #[must_use]
    pub fn node(mut self, node: NodeId, address: impl Into<String>) -> Self {
        self.nodes.push(PeerAddress { node, address: address.into() });
        self
    }

    /// Tells a new node where to look for members, beside those that it lists: at `address`, a `host:port`. The
    /// host may have the addresses of several. Such a node never begins a cluster of its own.
    ///
    /// # Examples
    /// For node 4, after [`Node::add_node`](crate::Node::add_node) on a member:
    ///
    /// ```
    /// # use polyraft::{ClusterConfig, NodeId};
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let cluster = ClusterConfig::builder("shop")
    ///     .node(NodeId::new(4), "node4.example.com:7400")
    ///     .join("members.example.com:7400");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn join(mut self, address: impl Into<String>) -> Self {
        self.join.push(address.into());
        self
    }

    /// Says whether a single node needs an operator to bootstrap; see [`ClusterConfig::explicit_bootstrap`].
    #[must_use]
    pub fn explicit_bootstrap(mut self, is_explicit: bool) -> Self {
        self.explicit_bootstrap = is_explicit;
        self
    }

    /// Picks the profile; the default is `lan`.
    #[must_use]
    pub fn profile(mut self, profile: Profile) -> Self {
        self.profile = profile;
        self
    }

    /// Replaces the profile's timing.
    ///
    /// # Examples
    /// ```
    /// # use std::time::Duration;
    /// # use polyraft::{ClusterConfig, Profile, TimingConfig};
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let timing = TimingConfig { election_timeout: Duration::from_secs(2), ..Profile::Lan.timing() };
    /// println!("{}", timing.effective()?); // Fails if a value is out of range.
    /// let cluster = ClusterConfig::builder("shop").timing(timing);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn timing(mut self, timing: TimingConfig) -> Self {
        self.timing = Some(timing);
        self
    }

    /// Says whether leaders may answer reads without asking; see [`ClusterConfig::read_leases`].
    #[must_use]
    pub fn read_leases(mut self, may_answer: bool) -> Self {
        self.read_leases = Some(may_answer);
        self
    }

    /// Keeps the cluster version from rising above `version` by itself; see [`ClusterConfig::hold_version`].
    #[must_use]
    pub fn hold_version(mut self, version: u32) -> Self {
        self.hold_version = Some(version);
        self
    }

    /// Adds a group.
    #[must_use]
    pub fn group(mut self, group: GroupSpec) -> Self {
        self.groups.push(group);
        self
    }

    /// Checks everything.
    ///
    /// # Errors
    /// Every rule that is broken.
    pub fn build(self) -> Result<ClusterConfig, ConfigErrors> {
        let mut findings = Findings::default();
        self.check(&mut findings);
        match findings.into_errors() {
            Some(errors) => Err(errors),
            None => Ok(self.finish()),
        }
    }

    /// Records every rule that is broken.
    pub(crate) fn check(&self, findings: &mut Findings) {
        match &self.name {
            Some(name) => findings.require(is_name(name), "cluster.name", name, NAME_RULE),
            None => findings.missing("cluster.name"),
        }
        if let Some(version) = self.hold_version {
            const _: () = assert!(NEWEST == 16, "the rule below names the newest version");
            let is_known = (WITH_REGISTRY..=NEWEST).contains(&version);
            let rule = "must be a cluster version from 1 to 16";
            findings.require(is_known, "cluster.hold_version", version, rule);
        }
        self.check_nodes(findings);
        self.check_groups(findings);
        self.timing.unwrap_or_else(|| self.profile.timing()).check("cluster.timing", findings);
    }

    /// Ids and addresses are usable and used once.
    fn check_nodes(&self, findings: &mut Findings) {
        if self.nodes.is_empty() {
            findings.missing("cluster.nodes");
        }
        for (at, address) in self.join.iter().enumerate() {
            let key = format!("cluster.join[{at}]");
            findings.require(is_host_and_port(address), &key, address, ADDRESS_RULE);
        }
        let mut by_id = BTreeMap::new();
        let mut by_address = BTreeMap::new();
        for (at, peer) in self.nodes.iter().enumerate() {
            let (id_key, address_key) =
                (format!("cluster.nodes[{at}].id"), format!("cluster.nodes[{at}].address"));
            let (id, address) = (peer.node.get(), peer.address.as_str());
            findings.require(id >= 1, &id_key, id, "must be at least 1");
            findings.require(is_host_and_port(address), &address_key, address, ADDRESS_RULE);
            if let Some(other) = by_id.insert(id, id_key.clone()) {
                findings.relate(false, (&id_key, id), "must differ from", (&other, id));
            }
            if let Some(other) = by_address.insert(address, address_key.clone()) {
                let pair = (&*other, address);
                findings.relate(false, (&address_key, address), "must differ from", pair);
            }
        }
    }

    /// Ids and names are usable and used once; replicas live on known nodes.
    fn check_groups(&self, findings: &mut Findings) {
        let mut by_id = BTreeMap::new();
        let mut by_name = BTreeMap::new();
        for (at, group) in self.groups.iter().enumerate() {
            let (id_key, name_key) =
                (format!("cluster.groups[{at}].id"), format!("cluster.groups[{at}].name"));
            let (id, name) = (group.id.get(), group.name.as_str());
            findings.require(id >= 1, &id_key, id, "must be at least 1");
            findings.require(is_name(name), &name_key, name, NAME_RULE);
            if let Some(other) = by_id.insert(id, id_key.clone()) {
                findings.relate(false, (&id_key, id), "must differ from", (&other, id));
            }
            if let Some(other) = by_name.insert(name, name_key.clone()) {
                findings.relate(false, (&name_key, name), "must differ from", (&other, name));
            }
            self.check_replicas(at, group, findings);
        }
    }

    /// A group's nodes are in the cluster, each once.
    fn check_replicas(&self, at: usize, group: &GroupSpec, findings: &mut Findings) {
        for (position, node) in group.nodes.iter().enumerate() {
            let key = format!("cluster.groups[{at}].nodes[{position}]");
            let known = self.nodes.iter().any(|peer| peer.node == *node);
            findings.require(known, &key, node, "is not in cluster.nodes");
            let first = !group.nodes[..position].contains(node);
            findings.require(first, &key, node, "is named twice");
        }
    }

    /// Builds what was checked.
    pub(crate) fn finish(mut self) -> ClusterConfig {
        self.nodes.sort_by_key(|peer| peer.node);
        self.groups.sort_by_key(|group| group.id);
        for group in &mut self.groups {
            if group.nodes.is_empty() {
                group.nodes = self.nodes.iter().map(|peer| peer.node).collect();
            }
            group.nodes.sort();
        }
        ClusterConfig {
            name: self.name.expect("check() reports a missing name"),
            nodes: self.nodes,
            join: self.join,
            explicit_bootstrap: self.explicit_bootstrap,
            profile: self.profile,
            read_leases: self.read_leases.unwrap_or(true),
            hold_version: self.hold_version,
            timing: self.timing.unwrap_or_else(|| self.profile.timing()),
            groups: self.groups,
        }
    }
}

const NAME_RULE: &str = "must be 1 to 63 of a-z, 0-9 and -";
const ADDRESS_RULE: &str = "must be host:port with a port from 1 to 65535";

/// Whether `name` fits a certificate's URI, a file name and a metric label unescaped.
pub(crate) fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
}

/// Whether `address` can be dialled, without asking a resolver.
fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let bracketed = host.starts_with('[') && host.ends_with(']');
    let host_is_fine = !host.is_empty()
        && (bracketed || !host.contains(':'))
        && !host.contains(|c: char| c.is_whitespace() || c == '/');
    host_is_fine && port.parse::<u16>().is_ok_and(|port| port > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> ClusterConfigBuilder {
        ClusterConfig::builder("demo")
            .node(NodeId::new(3), "c.example:7400")
            .node(NodeId::new(1), "10.0.0.1:7400")
            .node(NodeId::new(2), "[::1]:7400")
    }

    #[test]
    fn a_group_without_nodes_is_on_all_of_them() {
        let some = GroupSpec::new(GroupId::new(2), "some").on([NodeId::new(3), NodeId::new(1)]);
        let cluster =
            three().group(some).group(GroupSpec::new(GroupId::new(1), "all")).build().unwrap();
        let nodes = |at: usize| cluster.groups()[at].nodes().iter().map(|n| n.get());
        assert_eq!(nodes(0).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(nodes(1).collect::<Vec<_>>(), [1, 3]);
        assert_eq!(cluster.address_of(NodeId::new(2)), Some("[::1]:7400"));
        assert_eq!(cluster.address_of(NodeId::new(4)), None);
        assert_eq!(cluster.effective_timing(), Profile::Lan.timing().effective().unwrap());
    }

    /// Goal: no finding hides another. Method: one of each, and each must be named.
    #[test]
    fn every_error_is_reported_with_its_key() {
        let group = |id| GroupSpec::new(GroupId::new(id), "same");
        let errors = three()
            .node(NodeId::new(1), "10.0.0.1:7400")
            .node(NodeId::new(0), "nowhere")
            .join("nowhere")
            .group(group(0))
            .group(group(5).on([NodeId::new(9), NodeId::new(1), NodeId::new(1)]))
            .group(GroupSpec::new(GroupId::new(5), "Upper Case"))
            .timing(TimingConfig { tick: std::time::Duration::ZERO, ..TimingConfig::default() })
            .build()
            .unwrap_err();
        let text = errors.to_string();
        for wanted in [
            "cluster.nodes[3].id = 1: must differ from cluster.nodes[1].id = 1",
            "cluster.nodes[3].address = 10.0.0.1:7400: must differ from cluster.nodes[1].address",
            "cluster.nodes[4].id = 0: must be at least 1",
            "cluster.nodes[4].address = nowhere: must be host:port",
            "cluster.join[0] = nowhere: must be host:port",
            "cluster.groups[0].id = 0: must be at least 1",
            "cluster.groups[1].name = same: must differ from cluster.groups[0].name",
            "cluster.groups[1].nodes[0] = 9: is not in cluster.nodes",
            "cluster.groups[1].nodes[2] = 1: is named twice",
            "cluster.groups[2].id = 5: must differ from cluster.groups[1].id = 5",
            "cluster.groups[2].name = Upper Case: must be 1 to 63",
            "cluster.timing.tick = 0s: must be at least 1ms",
        ] {
            assert!(text.contains(wanted), "{wanted} is missing in {text}");
        }
        assert_eq!(errors.as_slice().len(), 12, "{text}");
    }

    #[test]
    fn only_a_known_cluster_version_can_be_held() {
        for good in [1, NEWEST] {
            assert_eq!(three().hold_version(good).build().unwrap().hold_version(), Some(good));
        }
        for bad in [0, NEWEST + 1] {
            let text = three().hold_version(bad).build().unwrap_err().to_string();
            assert!(text.contains(&format!("cluster.hold_version = {bad}: must be")), "{text}");
        }
    }

    #[test]
    fn addresses_are_host_and_port() {
        for good in ["a:1", "10.0.0.1:65535", "[::1]:7400", "node-1.svc.cluster.local:7400"] {
            assert!(is_host_and_port(good), "{good}");
        }
        for bad in ["", "a", ":1", "a:0", "a:65536", "::1:7400", "http://a:1", "a b:1", "a:1:2"] {
            assert!(!is_host_and_port(bad), "{bad}");
        }
    }
}
