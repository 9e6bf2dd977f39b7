//! The cluster as one node sees it now, as JSON: the registry's records, and which nodes and replicas run.
//!
//! Promise: a view is made within seconds, with or without a quorum, and says which of the two.
//! Not here: the records alone ([`crate::cluster::cluster_report`]).

use std::collections::{BTreeMap, BTreeSet};

use polyraft::{
    ClusterHealth, GroupHealth, GroupId, GroupRecord, Impairment, Node, NodeHealth, NodeId,
    NodeState, Obstacle, Outage, Placement, REGISTRY_GROUP, Risk,
};
use serde::{Deserialize, Serialize};

use crate::cluster::cluster_report::{ClusterReport, MemberReport};
use crate::cluster::wording;
use crate::kinds::{KEYSPACE, Kinds, shown};

/// The first cluster version whose nodes tell each other of their replicas.
const VERSION_WITH_HEALTH: u32 = 2;
/// The first one whose leaders report to all nodes.
const VERSION_WITH_REPORTS: u32 = 6;

/// The answer of `GET /cluster`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterView {
    /// The registry's records.
    #[serde(flatten)]
    pub report: ClusterReport,
    /// What runs. Absent in the answer of an older version.
    #[serde(default)]
    pub health: Option<HealthView>,
    /// The server's kinds of groups. The lists named `keyspaces` hold the groups of all of them.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Kinds::has_only_keyspaces")]
    pub kinds: Kinds,
}

/// What runs, as far as one node can reach it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HealthView {
    /// The node whose view this is.
    pub node: u64,
    /// Why that node serves no more, if the cluster has removed it or it is fenced. It then tells of no node and no group.
    pub out_of_service: Option<String>,
    /// Whether that node has yet to join or bootstrap its cluster. It then knows only the nodes that it is connected to.
    #[serde(default)]
    pub is_outsider: bool,
    /// Whether the records are current: a quorum has just confirmed them, or the cluster has no registry.
    pub is_confirmed: bool,
    /// Milliseconds since a quorum last confirmed the records; absent if none has since the node started.
    pub age_ms: Option<u64>,
    /// The cluster version: what every member understands.
    pub cluster_version: u32,
    /// The nodes that set `cluster.hold_version`, by id, with its value.
    #[serde(default)]
    pub version_holds: BTreeMap<u64, u32>,
    /// The nodes that are not removed, by id.
    pub nodes: BTreeMap<u64, NodeView>,
    /// The registry's own group, if there is one.
    pub registry: Option<GroupView>,
    /// The keyspaces that are not deleted, by group.
    pub keyspaces: BTreeMap<u64, GroupView>,
    /// The keyspaces that are being deleted, by group: the nodes that still have a replica.
    pub deleting: BTreeMap<u64, BTreeSet<u64>>,
    /// The pairs of running nodes whose links are broken or slow.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faulty_links: Vec<(u64, u64)>,
    /// The nodes that answer that node, although heartbeats between the two are lost or late. No election can count on them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unheard: BTreeSet<u64>,
    /// The running nodes whose log's or state's disk is stalled or full.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub stalled: BTreeSet<u64>,
    /// The partitions that their topics lack, each as `TOPIC/INDEX`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// The partitions of topics that a recovery has lost, by group. The commands for keyspaces list and remove them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub without_topic: BTreeSet<u64>,
    /// The groups whose replicas differ without a majority, by title.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disputed: Vec<String>,
    /// A sentence for each kind whose clients an embedding program refuses on some node, or whose duties keep failing there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unserved: Vec<String>,
}

/// Whether and how one node runs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeView {
    /// Whether it is in reach.
    pub is_up: bool,
    /// The cluster version that it understands, if known.
    pub version: Option<u32>,
    /// Why it may run though it is not in reach: it refuses the node that tells this, or that node has not joined.
    #[serde(default)]
    pub unknown: Option<String>,
    /// Whether it is in reach and has not answered: a link outlasts a killed node by seconds.
    #[serde(default)]
    pub is_silent: bool,
    /// Whether it is being removed as dead: its data never counts again.
    #[serde(default)]
    pub is_given_up: bool,
    /// Whether it started with no `join` and no other member in its file: with an empty disk it may bootstrap a cluster.
    pub would_bootstrap: bool,
    /// Whether it came back with an empty directory, and is not taken back yet.
    pub has_new_disk: bool,
}

/// The replicas of one group, by their nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupView {
    /// Its name.
    pub name: String,
    /// `TOPIC/INDEX`, if it is a partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// Why its clients cannot write, if they cannot although it has a quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<String>,
    /// Whether a faulty link of the asked node hides how it does.
    #[serde(default)]
    pub is_unseen: bool,
    /// Its leader, if it has one.
    pub leader: Option<u64>,
    /// Whether it is meant for every node.
    pub is_everywhere: bool,
    /// Where it is to be.
    pub asked: BTreeSet<u64>,
    /// Where it votes.
    pub voters: BTreeSet<u64>,
    /// The voters that run and have caught up.
    pub live: BTreeSet<u64>,
    /// Whether a majority of its voters runs.
    pub has_quorum: bool,
    /// Whether its leader has a majority in sync only with replicas that do not serve. `has_quorum` does not count those.
    #[serde(default)]
    pub needs_witness: bool,
    /// Whether fewer replicas are live than were asked for.
    pub lacks_replicas: bool,
    /// The voters that it should have beyond `asked`, and that have no node.
    #[serde(default)]
    pub unplaced: usize,
    /// Whether a restore has emptied it, and has not filled it yet.
    #[serde(default)]
    pub awaits_restore: bool,
}

impl ClusterView {
    /// Asks the cluster's nodes, for some seconds at most.
    pub async fn of(node: &Node) -> Self {
        Self::of_health(node, &node.health().await).await
    }

    pub(crate) async fn of_health(node: &Node, health: &ClusterHealth) -> Self {
        Self::of_survey(node, health, Self::is_confirmed(node, health).await)
    }

    /// See [`HealthView::is_confirmed`].
    pub(crate) async fn is_confirmed(node: &Node, health: &ClusterHealth) -> bool {
        match health.registry {
            Some(_) => health.is_confirmed,
            // Without a registry in reach this does not wait.
            None => !node.has_registry() && matches!(node.registry().await, Ok(None)),
        }
    }

    /// Visits every group.
    pub(crate) fn of_survey(node: &Node, health: &ClusterHealth, is_confirmed: bool) -> Self {
        let seen = HealthView::of(node, health);
        let records = health.registry.as_deref();
        let mut report = records.map_or_else(|| configured(node), ClusterReport::of);
        for member in &mut report.nodes {
            member.leads =
                seen.keyspaces.values().filter(|g| g.leader == Some(member.node)).count();
            // A node is cut off before it can read of its own removal.
            if member.node == seen.node && node.is_removed() {
                (member.state, member.replicas, member.leaving) = ("removed".to_owned(), 0, 0);
            }
        }
        Self { report, health: Some(HealthView { is_confirmed, ..seen }), ..Self::default() }
    }

    /// Whether a node is to lead nothing.
    pub fn is_draining(&self, node: u64) -> bool {
        self.member(node).is_some_and(|member| member.state == "draining")
    }

    /// The record of a node.
    pub fn member(&self, node: u64) -> Option<&MemberReport> {
        self.report.nodes.iter().find(|member| member.node == node)
    }
}

/// Why a node serves no more, and knows nothing current about its cluster.
pub fn out_of_service(node: &Node) -> Option<String> {
    let id = node.id();
    match node.fenced() {
        Some(why) => Some(format!("node {id} is fenced: {why}")),
        None => node.is_removed().then(|| format!("the cluster has removed node {id}")),
    }
}

/// The listeners of nodes with keyspaces are left out: `polyraft node` may lack a listener by its configuration, which only its groups' outages show.
fn unserved(node: &Node) -> Vec<String> {
    let (metadata, mut found) = (node.metadata(), BTreeMap::<_, BTreeSet<u64>>::new());
    let members = metadata.nodes().iter().filter(|(_, record)| record.is_member());
    for &id in members.map(|(id, _)| id) {
        let kinds = Vec::from_iter(metadata.machines(id).map(|(kind, _)| kind));
        let obstacles: &[_] = match kinds.contains(&KEYSPACE) {
            true => &[Obstacle::FailingDuty],
            false => &[Obstacle::NoListener, Obstacle::FailingDuty],
        };
        for kind in kinds {
            for &obstacle in obstacles {
                if node.fitness().obstacles(kind).contains(&(id, obstacle)) {
                    found.entry((kind, obstacle)).or_default().insert(id.get());
                }
            }
        }
    }
    let sentence = |((kind, obstacle), nodes): ((&str, Obstacle), BTreeSet<u64>)| {
        let (why, kind, nodes) =
            (node.fitness().refusal(kind), shown(kind), wording::nodes(&nodes));
        if obstacle == Obstacle::FailingDuty {
            return format!(
                "a duty of kind {kind:?} has kept failing on {nodes}: the log there says why"
            );
        }
        let why = why.unwrap_or_else(|| format!("the log or /readyz/{kind} there says why"));
        format!("no client of kind {kind:?} is served on {nodes}: {why}")
    };
    found.into_iter().map(sentence).collect()
}

fn disputed(health: &ClusterHealth) -> Vec<String> {
    let Some(registry) = &health.registry else { return Vec::new() };
    let groups = health.groups.keys().filter(|group| registry.is_disputed(**group));
    groups.map(|group| registry.title(*group)).collect()
}

/// Whether the node that made `health` has yet to join the other nodes that it knows of.
fn is_outsider(health: &ClusterHealth) -> bool {
    let risks = health.risks_without(&health.nodes.keys().copied().collect());
    matches!(risks.first(), Some(Risk::NotJoined { .. }))
}

/// The nodes that are out of reach and may run all the same, each with the reason.
pub(crate) fn unknown_nodes(node: &Node, health: &ClusterHealth) -> BTreeMap<NodeId, String> {
    let unseen = health.nodes.iter().filter(|(_, seen)| !seen.is_up && !seen.has_new_disk);
    let unseen: Vec<NodeId> = unseen.map(|(id, _)| *id).collect();
    let is_outsider = !unseen.is_empty() && is_outsider(health);
    let links = node.links();
    let why = |id: NodeId| {
        let error = links.iter().find(|link| link.peer == id).and_then(|l| l.last_error.clone());
        let is_unknown = is_outsider || error.as_deref().is_some_and(is_refusal);
        is_unknown.then(|| (id, error.unwrap_or_else(|| "no answer yet".to_owned())))
    };
    unseen.into_iter().filter_map(why).collect()
}

/// Whether a live leader reports most voters as in sync, on nodes that have just answered.
fn has_majority_in_sync(node: &Node, health: &ClusterHealth, id: GroupId) -> bool {
    let (Some(group), Some(led)) = (health.groups.get(&id), node.leadership(id)) else {
        return false;
    };
    let has_answered = |voter: &NodeId| health.nodes.get(voter).is_some_and(|it| it.has_answered);
    let votes = led.in_sync().filter(has_answered).count();
    group.live.contains(&led.leader) && 2 * votes > group.voters.len()
}

/// Whether a group may only seem to lack its leader or its quorum, because the survey of a running node has failed.
fn is_unseen(
    node: &Node,
    health: &ClusterHealth,
    group: &GroupHealth,
    outage: Option<&Outage>,
) -> bool {
    let is_hidden = |voter| health.nodes.get(voter).is_some_and(|it| it.is_up && !it.has_answered);
    (group.leader.is_none() || !group.has_quorum)
        && group.voters.iter().any(is_hidden)
        && match outage {
            None | Some(Outage::AtQuota) => {
                // Its heartbeats come, so its reconciler may hang.
                let is_heard = |voter| !node.fitness().unheard_peers().contains(voter);
                !node.fitness().faulty_links().is_empty()
                    || group.voters.iter().any(|voter| is_hidden(voter) && is_heard(voter))
            }
            Some(outage) => *outage == Outage::Unknown,
        }
}

/// Whether the clients of a group with a quorum cannot write because of `outage`.
fn is_shown(node: &Node, group: &GroupView, outage: &Outage) -> bool {
    // The survey may know a leader whose report has not come yet. Leaders of early releases say nothing to either.
    let has_no_leader = group.leader.is_none() && node.cluster_version() >= VERSION_WITH_REPORTS;
    let is_cut_off = |leader| {
        *outage == Outage::NoLeader
            && node.fitness().unheard_peers().contains(&NodeId::new(leader))
            && !node.fitness().impairments().contains(&Impairment::CutOff)
    };
    (group.has_quorum || group.needs_witness)
        && (!outage.lacks_leader() || has_no_leader || group.leader.is_some_and(is_cut_off))
}

/// Whether the last error of a link shows that something runs at the other end.
fn is_refusal(error: &str) -> bool {
    error.starts_with("refused") || error.contains("handshake failed")
}

/// A cluster without a registry.
fn configured(node: &Node) -> ClusterReport {
    let replicas = node.groups().len();
    let members = node.config().cluster().nodes().iter().map(|peer| MemberReport {
        node: peer.node.get(),
        address: peer.address.clone(),
        state: "member".to_owned(),
        replicas,
        leaving: 0,
        leads: 0,
    });
    ClusterReport { nodes: members.collect(), ..ClusterReport::default() }
}

impl HealthView {
    fn of(node: &Node, health: &ClusterHealth) -> Self {
        let holds = node.upgrade().holds().into_iter();
        let own = Self {
            node: node.id().get(),
            out_of_service: out_of_service(node),
            is_confirmed: health.is_confirmed,
            age_ms: health.age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            cluster_version: node.cluster_version(),
            version_holds: holds.map(|(id, version)| (id.get(), version)).collect(),
            ..Self::default()
        };
        // Such a node has no links, and would call every other one down.
        if own.out_of_service.is_some() {
            return own;
        }
        let records = health.registry.as_deref().map(|registry| registry.groups());
        let is_older =
            |id: &NodeId| health.nodes.get(id).is_some_and(|n| NodeView::of(n).is_older());
        let groups = health.groups.iter().map(|(id, group)| {
            let mut view = GroupView::of(group, records.and_then(|records| records.get(id)));
            view.needs_witness = !group.has_quorum && has_majority_in_sync(node, health, *id);
            view.title =
                health.registry.as_deref().and_then(|it| wording::partition_title(it, *id));
            let outage = node.fitness().outage(*id);
            view.is_unseen = !view.needs_witness && is_unseen(node, health, group, outage.as_ref());
            let outage = outage.filter(|it| !view.is_unseen && is_shown(node, &view, it));
            view.outage = outage.map(|it| it.to_string());
            // A node of an older version does not say what it leads; a replica here may know.
            let followed = || node.group_by_id(*id)?.status().leader.filter(is_older);
            // Neither does one whose survey has failed, but its leaders' reports may come.
            let reported = || node.leadership(*id).filter(|_| view.is_unseen).map(|led| led.leader);
            let leader = view.leader.or_else(|| followed().or_else(reported).map(NodeId::get));
            (id.get(), GroupView { leader, ..view })
        });
        let mut keyspaces: BTreeMap<_, _> = groups.collect();
        let deleted = records.into_iter().flatten().filter(|(_, record)| record.is_removed);
        let holders =
            |record: &GroupRecord| record.replicas.values().map(|r| r.node.get()).collect();
        let mut unknown = unknown_nodes(node, health);
        let nodes = health.nodes.iter().map(|(id, seen)| {
            let record = health.registry.as_deref().and_then(|registry| registry.nodes().get(id));
            let is_given_up = record.is_some_and(|r| r.state == NodeState::Leaving && r.data == 0);
            (id.get(), NodeView { unknown: unknown.remove(id), is_given_up, ..NodeView::of(seen) })
        });
        let (links, mut unheard) = (node.fitness().faulty_links(), node.fitness().unheard_peers());
        unheard.retain(|id| health.nodes.get(id).is_some_and(|seen| seen.has_answered));
        Self {
            faulty_links: links.into_iter().map(|(one, other)| (one.get(), other.get())).collect(),
            unheard: unheard.into_iter().map(NodeId::get).collect(),
            stalled: node.fitness().stalled_nodes().into_iter().map(NodeId::get).collect(),
            is_outsider: is_outsider(health),
            nodes: nodes.collect(),
            registry: keyspaces.remove(&REGISTRY_GROUP.get()),
            keyspaces,
            lost: health.lost_partitions(),
            without_topic: (health.registry.iter())
                .flat_map(|it| it.partitions_without_topic().map(GroupId::get))
                .collect(),
            disputed: disputed(health),
            unserved: unserved(node),
            deleting: deleted.map(|(id, record)| (id.get(), holders(record))).collect(),
            ..own
        }
    }

    /// Whether a node is in reach.
    pub fn is_up(&self, node: u64) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_up)
    }

    /// Those of `nodes` that are not in reach.
    pub fn down<'a>(&self, nodes: impl IntoIterator<Item = &'a u64>) -> BTreeSet<u64> {
        nodes.into_iter().copied().filter(|node| !self.is_up(*node)).collect()
    }

    /// Every group with its id, the registry first.
    pub fn groups(&self) -> impl Iterator<Item = (u64, &GroupView)> {
        let registry = self.registry.iter().map(|group| (REGISTRY_GROUP.get(), group));
        registry.chain(self.keyspaces.iter().map(|(id, group)| (*id, group)))
    }

    /// Why the records may be out of date, and how old they are; `None` if they are current.
    pub fn staleness(&self) -> Option<String> {
        let why = match &self.out_of_service {
            Some(why) => why.clone(),
            None if self.is_confirmed => return None,
            None => self.why_unconfirmed(),
        };
        let age = match self.age_ms {
            Some(ms) => format!("is {} s old", ms / 1_000),
            None => "was not confirmed since it started".to_owned(),
        };
        Some(format!("{why}; the view of node {} {age}", self.node))
    }

    /// Why no quorum confirms the records, with every node that may be the cause.
    pub fn why_unconfirmed(&self) -> String {
        let why = match self.is_outsider {
            true => format!("node {} has not joined its cluster", self.node),
            false => "no quorum of the registry answers".to_owned(),
        };
        match self.absent(self.registry.iter()).as_str() {
            "" => why,
            absent => format!("{why} ({absent})"),
        }
    }

    /// The nodes that are out of reach, and the others that are silent or whose voter in one of `groups` is not live.
    /// Empty if there are none.
    pub(crate) fn absent<'a>(&self, groups: impl Iterator<Item = &'a GroupView>) -> String {
        let (unknown, down): (BTreeSet<u64>, BTreeSet<u64>) =
            self.down(self.nodes.keys()).iter().partition(|id| self.nodes[id].unknown.is_some());
        let silent = groups.flat_map(|group| group.voters.difference(&group.live).copied());
        let mute = self.nodes.iter().filter(|(_, node)| node.is_silent).map(|(id, _)| *id);
        let silent = silent.filter(|id| self.is_up(*id)).chain(mute).collect();
        let kinds =
            [("down", down), ("silent or behind", silent), ("not connected to this node", unknown)];
        let kinds = kinds.iter().filter(|(_, nodes)| !nodes.is_empty());
        wording::list(kinds.map(|(kind, nodes)| format!("{kind}: {}", wording::nodes(nodes))), "; ")
    }

    /// A sentence for each group that lacks a quorum, then for each that takes no writes or lacks replicas.
    pub fn troubles(&self) -> Vec<String> {
        let mut troubled: Vec<_> = self.groups().filter(|(_, group)| group.is_troubled()).collect();
        troubled.sort_by_key(|(_, group)| {
            (group.has_quorum, group.needs_witness, group.outage.is_none())
        });
        let sentence = |(id, group): (u64, &GroupView)| {
            if group.awaits_restore {
                return format!(
                    "{} serves nothing: its restore is unfinished. If that was interrupted, repeat it",
                    group.label(id)
                );
            }
            if group.is_unseen {
                return format!(
                    "{} is partly hidden from this node by a faulty link, or a node that does not answer",
                    group.label(id)
                );
            }
            if let Some(outage) = &group.outage {
                return format!("{} takes no writes: {outage}", group.label(id));
            }
            let (what, needed) = match group.has_quorum {
                true => ("lacks replicas", &group.asked),
                false if group.needs_witness => {
                    ("keeps its quorum through a replica that does not serve", &group.voters)
                }
                false => ("has no quorum", &group.voters),
            };
            let (name, live) = (group.label(id), wording::nodes(&group.live));
            let needed = if needed.is_empty() { &group.asked } else { needed };
            match needed.is_empty() {
                true => format!("{name} {what}: no replica serves"),
                false if group.has_quorum && group.unplaced > 0 => format!(
                    "{name} {what}: it asks for {} voters, and is live on {live}; `polyraft balance --dry-run` shows whether a node can take more",
                    group.asked.len() + group.unplaced
                ),
                false => format!("{name} {what}: live on {live}, of {}", wording::nodes(needed)),
            }
        };
        let lost = self.lost.iter().map(|title| {
            format!("partition {title} is lost: `polyraft cluster restore` brings it back from a backup, and `polyraft cluster recreate` empty")
        });
        lost.chain(troubled.into_iter().map(sentence)).collect()
    }

    /// Lines on the faulty links and disks of running nodes, on replicas that differ and on services that refuse their clients; empty if there are none.
    pub fn node_troubles(&self) -> String {
        let links = self.faulty_links.iter();
        let mut text = wording::lines(links.map(|(a, b)| format!("between nodes {a} and {b}")));
        if !text.is_empty() {
            text.insert_str(0, "some links are broken or slow\n");
        }
        text += &self.unheard_line();
        if !self.stalled.is_empty() {
            text += &format!("a disk is stalled or full on {}\n", wording::nodes(&self.stalled));
        }
        text.extend(self.unserved.iter().flat_map(|sentence| [sentence.as_str(), "\n"]));
        if !self.disputed.is_empty() {
            text += "replicas differ, and no majority agrees: see `polyraft cluster compare`\n";
            text += &wording::lines(self.disputed.iter().cloned());
        }
        text
    }

    /// Empty if every node that answers is heard.
    pub(crate) fn unheard_line(&self) -> String {
        if self.unheard.is_empty() {
            return String::new();
        }
        let nodes = wording::nodes(&self.unheard);
        format!("heartbeats between this node and {nodes} are lost or late\n")
    }

    /// A warning for each node whose file would bootstrap a new cluster, where there are other nodes.
    pub fn bootstrap_warnings(&self) -> String {
        let risky =
            self.nodes.iter().filter(|(_, node)| node.would_bootstrap && self.nodes.len() > 1);
        let warning = |(id, _)| {
            format!(
                "warning: the file of node {id} listed no other member when the node started, so with an empty disk it \
                 may bootstrap a new cluster: list the other members in `cluster.nodes`, or set `cluster.join`. That needs \
                 no restart, but this warning stays until the next one\n"
            )
        };
        risky.map(warning).collect()
    }
}

impl NodeView {
    fn of(node: &NodeHealth) -> Self {
        let NodeHealth { is_up, version, would_bootstrap, has_new_disk, .. } = *node;
        let is_silent = is_up && !node.has_answered;
        Self { is_up, is_silent, version, would_bootstrap, has_new_disk, ..Self::default() }
    }

    /// Whether it runs a version that cannot be asked for its replicas.
    pub fn is_older(&self) -> bool {
        self.version.is_some_and(|version| version < VERSION_WITH_HEALTH)
    }
}

impl GroupView {
    fn of(group: &GroupHealth, record: Option<&GroupRecord>) -> Self {
        let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.get()).collect();
        Self {
            name: group.name.clone(),
            title: None,
            outage: None,
            is_unseen: false,
            leader: group.leader.map(NodeId::get),
            is_everywhere: record.is_some_and(|record| record.placement == Placement::Everywhere),
            asked: ids(&group.asked),
            voters: ids(&group.voters),
            live: ids(&group.live),
            has_quorum: group.has_quorum,
            needs_witness: false,
            lacks_replicas: group.lacks_replicas(),
            unplaced: group.voters_asked.saturating_sub(group.asked.len()),
            awaits_restore: group.awaits_restore,
        }
    }

    /// How a message names the group `id`.
    pub fn label(&self, id: u64) -> String {
        wording::label(id, &self.name, self.title.as_deref())
    }

    pub(crate) fn takes_writes(&self) -> bool {
        (self.has_quorum || self.needs_witness || self.is_unseen) && self.outage.is_none()
    }

    fn is_troubled(&self) -> bool {
        !self.has_quorum || self.lacks_replicas || self.outage.is_some() || self.is_unseen
    }
}

#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;
