//! What is sent to and from the routes of recoveries and comparisons.

use polyraft::{Comparison, NodeId};
use serde::{Deserialize, Serialize};

/// Asks for the plan of a recovery.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RecoveryRequest {
    /// The nodes whose data is given up.
    pub dead: Vec<u64>,
    /// Only these groups or topics.
    pub groups: Vec<String>,
}

/// Asks that all other replicas of a group become copies of one.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReplacementRequest {
    /// The node of that replica.
    pub from: u64,
    /// Go on though it may lack acknowledged writes.
    #[serde(default)]
    pub accept_data_loss: bool,
}

/// A [`Comparison`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ComparisonReport {
    /// The nodes whose replicas were compared.
    pub nodes: Vec<u64>,
    /// Why each other replica was not.
    pub left_out: Vec<String>,
    /// Rows that are equal.
    pub rows: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The first row that is not, in words.
    pub difference: Option<String>,
    /// The nodes whose replicas are out of service for it.
    pub minority: Vec<u64>,
}

impl From<Comparison> for ComparisonReport {
    fn from(comparison: Comparison) -> Self {
        let Comparison { nodes, left_out, rows, bytes, difference, .. } = comparison;
        let minority =
            difference.iter().flat_map(|it| &it.minority).map(|node| node.get()).collect();
        let (nodes, difference) =
            (nodes.into_iter().map(NodeId::get).collect(), difference.map(|it| it.to_string()));
        Self { nodes, left_out, rows, bytes, difference, minority }
    }
}
