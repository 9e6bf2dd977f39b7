//! The answer of `GET /status`: a node's report, and why it does not serve.

use polyraft::Node;
use polyraft_api::report::{NodeReport, readiness_of};
use serde::{Deserialize, Serialize};

/// A node as of now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StatusReport {
    /// The node, its links and its groups.
    #[serde(flatten)]
    pub report: NodeReport,
    /// Why the node has left service for good, if it has.
    #[serde(default)]
    pub fenced: Option<String>,
    /// Why it is not ready, as in `/readyz`; empty if it is.
    #[serde(default)]
    pub unready: Vec<String>,
}

impl StatusReport {
    /// What `node` says of itself now. Its configuration gives it `groups_expected` groups.
    pub fn of(node: &Node, groups_expected: usize) -> Self {
        let unready = readiness_of(node, groups_expected).err().unwrap_or_default();
        Self { report: NodeReport::of(node), fenced: node.fenced(), unready }
    }
}
