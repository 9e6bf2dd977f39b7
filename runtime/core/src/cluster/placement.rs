//! Placement: where nodes are, the rule by which a group spreads over them, and the nodes that it has.
//!
//! Not here: choosing nodes ([`super::planner`]).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::ids::NodeId;
use crate::mutation::Mutation;

/// Most replicas that one group may have, learners included.
pub const REPLICAS_MAX: usize = 7;
/// Longest value of a label, in bytes.
pub const LABEL_BYTES_MAX: usize = 63;
/// Largest weight of a node.
pub const WEIGHT_MAX: u32 = 10_000;

/// A kind of failure domain, the widest first. Each lies within the one before: two zones may each have a rack "a".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Domain {
    /// Datacentres that are close to each other.
    Region,
    /// A datacentre.
    Datacenter,
    /// A zone.
    Zone,
    /// A rack.
    Rack,
}

impl Domain {
    /// All of them, the widest first.
    pub const ALL: &[Self] = &[Self::Region, Self::Datacenter, Self::Zone, Self::Rack];

    /// Its key in `[labels]`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Region => "region",
            Self::Datacenter => "datacenter",
            Self::Zone => "zone",
            Self::Rack => "rack",
        }
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Where a node is, and how much it takes. A label has up to 63 ASCII letters, digits, `.`, `_` and `-`. Nodes whose label is
/// empty share one domain.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeLabels {
    /// Its region.
    pub region: String,
    /// Its datacentre. The name must be unique over all regions.
    pub datacenter: String,
    /// Its zone.
    pub zone: String,
    /// Its rack.
    pub rack: String,
    /// Its share of replicas and leaders, relative to other nodes: 1 to 10,000. Default 100.
    pub weight: u32,
}

impl Default for NodeLabels {
    fn default() -> Self {
        let (region, datacenter, zone, rack) = Default::default();
        Self { region, datacenter, zone, rack, weight: 100 }
    }
}

impl NodeLabels {
    /// One label's value.
    pub fn get(&self, domain: Domain) -> &str {
        match domain {
            Domain::Region => &self.region,
            Domain::Datacenter => &self.datacenter,
            Domain::Zone => &self.zone,
            Domain::Rack => &self.rack,
        }
    }

    /// How many domains two nodes share: from 0, in different regions, to 4, in one rack.
    pub fn shared_with(&self, other: &Self) -> usize {
        Domain::ALL.iter().take_while(|domain| self.get(**domain) == other.get(**domain)).count()
    }
}

/// The most voters, from 1 up to `limit`, that these nodes can hold without giving half of them to one failure domain. The widest
/// kind counts of which there are three; without such a kind, no number survives the loss of a domain.
pub(crate) fn voters_for(nodes: &[&NodeLabels], limit: usize) -> usize {
    let sizes_at = |level: usize| {
        let mut sizes = BTreeMap::<Vec<&str>, usize>::new();
        for node in nodes {
            *sizes
                .entry(Domain::ALL[..=level].iter().map(|it| node.get(*it)).collect())
                .or_default() += 1;
        }
        Vec::from_iter(sizes.into_values())
    };
    let most = limit.min(nodes.len()).max(1);
    let sizes = (0..Domain::ALL.len()).map(sizes_at).find(|sizes| sizes.len() >= 3);
    let fits = |voters: &usize| {
        sizes.iter().flatten().map(|size| ((voters - 1) / 2).min(*size)).sum::<usize>() >= *voters
    };
    (3..=most).rfind(fits).filter(|_| !Mutation::ZonesIgnored.is_on()).unwrap_or(most)
}

/// Whether a text has 1 to `bytes_max` ASCII letters, digits, `.`, `_` and `-`.
pub fn is_plain_name(text: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// How many replicas a group has, seven at most. The cluster chooses their nodes, in as many failure domains as it can.
///
/// # Examples
/// ```
/// # use polyraft_core::cluster::placement::{Domain, Spread};
/// let one_per_zone = Spread::voters(3).distinct(Domain::Zone);
/// let with_remote_copy = Spread::voters(3).voters_in("fra", 3).learners_in("nyc", 1);
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Spread {
    /// All voters, 1 to 7.
    pub voters: u8,
    /// Exactly how many of them are in each of these datacentres. The rest are in other ones.
    pub voters_in: BTreeMap<String, u8>,
    /// Learners in each of these datacentres: full copies that never vote or lead.
    pub learners_in: BTreeMap<String, u8>,
    /// No two voters share a domain of this kind, not even to replace a dead node.
    pub distinct: Option<Domain>,
    /// The datacentre of the preferred leader.
    pub leader_in: Option<String>,
}

impl Spread {
    /// This many voters, anywhere.
    pub fn voters(voters: u8) -> Self {
        let (voters_in, learners_in) = Default::default();
        Self { voters, voters_in, learners_in, distinct: None, leader_in: None }
    }

    /// Puts exactly `count` of the voters into a datacentre; 0 keeps them out of it.
    #[must_use]
    pub fn voters_in(mut self, datacenter: impl Into<String>, count: u8) -> Self {
        self.voters_in.insert(datacenter.into(), count);
        self
    }

    /// Adds `count` learners in a datacentre.
    #[must_use]
    pub fn learners_in(mut self, datacenter: impl Into<String>, count: u8) -> Self {
        self.learners_in.insert(datacenter.into(), count);
        self
    }

    /// Requires each voter to have a domain of its own.
    #[must_use]
    pub fn distinct(self, domain: Domain) -> Self {
        Self { distinct: Some(domain), ..self }
    }

    /// Prefers a leader in a datacentre, which then has at least one voter.
    #[must_use]
    pub fn leader_in(self, datacenter: impl Into<String>) -> Self {
        Self { leader_in: Some(datacenter.into()), ..self }
    }

    /// Voters and learners together.
    pub fn replicas(&self) -> usize {
        usize::from(self.voters) + sum(&self.learners_in)
    }

    /// Checks what does not depend on the cluster.
    ///
    /// # Errors
    /// No cluster could meet it.
    pub fn check(&self) -> Result<(), PlacementError> {
        let (voters, placed) = (usize::from(self.voters), sum(&self.voters_in));
        if voters == 0 || self.replicas() > REPLICAS_MAX {
            return Err(PlacementError::Replicas { voters, learners: sum(&self.learners_in) });
        }
        if placed > voters {
            return Err(PlacementError::VotersInDatacenters { placed, voters });
        }
        let has_no_voter = |name: &&String| {
            self.voters_in.get(*name).map_or(placed == voters, |count| *count == 0)
        };
        match self.leader_in.as_ref().filter(has_no_voter) {
            Some(name) => Err(PlacementError::NoVoterToLead { datacenter: name.clone() }),
            None => Ok(()),
        }
    }
}

fn sum(counts: &BTreeMap<String, u8>) -> usize {
    counts.values().map(|count| usize::from(*count)).sum()
}

/// The nodes of one group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Assignment {
    /// Those whose replicas vote.
    pub voters: BTreeSet<NodeId>,
    /// Those whose replicas only follow.
    pub learners: BTreeSet<NodeId>,
    /// The voter that should lead, if there is a preference.
    pub leader: Option<NodeId>,
}

impl Assignment {
    /// Voters on these nodes. The first one should lead.
    pub fn on(nodes: &[NodeId]) -> Self {
        Self {
            voters: nodes.iter().copied().collect(),
            leader: nodes.first().copied(),
            ..Self::default()
        }
    }

    /// Voters and learners.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        &self.voters | &self.learners
    }
}

/// Why a [`Spread`] cannot be met. Nothing has changed; a retry helps only after the cluster has.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlacementError {
    /// No voter, or too many replicas.
    #[error(
        "{voters} voters and {learners} learners: a group has at least 1 voter and at most {REPLICAS_MAX} replicas"
    )]
    Replicas {
        /// As requested.
        voters: usize,
        /// As requested.
        learners: usize,
    },
    /// The datacentres have more voters than the group.
    #[error("the datacenters get {placed} voters, but the group has only {voters}")]
    VotersInDatacenters {
        /// In named datacentres.
        placed: usize,
        /// In all.
        voters: usize,
    },
    /// The leader's datacentre gets no voter.
    #[error("datacenter {datacenter:?} should lead, but gets no voter")]
    NoVoterToLead {
        /// Its name.
        datacenter: String,
    },
    /// No node has this label.
    #[error("no node is in datacenter {datacenter:?}; the known datacenters are {known:?}")]
    UnknownDatacenter {
        /// As requested.
        datacenter: String,
        /// The nodes' labels.
        known: Vec<String>,
    },
    /// More replicas than nodes.
    #[error("{replicas} replicas need a node each, but the cluster has {nodes} usable nodes")]
    TooFewNodes {
        /// Voters and learners.
        replicas: usize,
        /// Those that are not dead.
        nodes: usize,
    },
    /// More replicas in a datacentre than it has nodes.
    #[error(
        "{replicas} replicas in datacenter {datacenter:?} need a node each, but it has {nodes} usable nodes"
    )]
    TooFewNodesIn {
        /// Its name.
        datacenter: String,
        /// Voters and learners that must be there.
        replicas: usize,
        /// Its nodes that are not dead.
        nodes: usize,
    },
    /// The voters that `voters_in` leaves over do not fit into the other datacentres.
    #[error(
        "{voters} voters need a node each outside the datacenters of `voters_in`, but {nodes} are usable there"
    )]
    TooFewNodesElsewhere {
        /// Those left over.
        voters: usize,
        /// Those that are neither dead nor needed for learners.
        nodes: usize,
    },
    /// More voters than domains, with [`Spread::distinct`].
    #[error("{voters} voters need a {domain} each (`distinct`), but only {domains} can have one")]
    TooFewDomains {
        /// As requested.
        voters: usize,
        /// As requested.
        domain: Domain,
        /// Those that the rest of the rule lets the voters use.
        domains: usize,
    },
    /// The rule needs nodes that are full.
    #[error("no room for {replicas} more replicas: {}", why_full(.at_groups_max, .disk_full))]
    NodesFull {
        /// Those of the first group that does not fit.
        replicas: usize,
        /// Ids of the nodes at their limit, counting the earlier groups of the call.
        at_groups_max: Vec<u64>,
        /// Ids of the nodes without disk space.
        disk_full: Vec<u64>,
    },
    /// A new group could not elect a leader.
    #[error(
        "only {up} of {voters} voters would be on nodes that are up: a new group needs a majority"
    )]
    NoMajorityUp {
        /// Voters on nodes that answer.
        up: usize,
        /// As requested.
        voters: usize,
    },
    /// Too many groups at once. Split the call.
    #[error("{groups} new groups: one call places at most {groups_max}")]
    TooManyGroups {
        /// As requested.
        groups: usize,
        /// The limit.
        groups_max: usize,
    },
}

fn why_full(at_groups_max: &[u64], disk_full: &[u64]) -> String {
    let groups = format!("nodes {at_groups_max:?} would exceed `limits.groups_max`");
    let disks =
        format!("the disks of nodes {disk_full:?} are over 95 % full (`balance.check_disk`)");
    match (at_groups_max, disk_full) {
        (_, []) => groups,
        ([], _) => disks,
        _ => format!("{groups}, and {disks}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_zone_gets_half_of_the_voters_if_three_zones_exist() {
        for (zones, voters) in
            [("a", 1), ("aabb", 4), ("aabc", 3), ("aaabc", 3), ("aabbc", 5), ("aabbccdd", 7)]
        {
            let labels = Vec::from_iter(
                zones.chars().map(|zone| NodeLabels { zone: zone.into(), ..NodeLabels::default() }),
            );
            assert_eq!(voters_for(&Vec::from_iter(&labels), 7), voters, "{zones}");
        }
    }
}
