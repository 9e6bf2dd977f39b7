//! A change of the cluster with its options, as JSON: whether it is only tried or taken back, and which losses are
//! accepted.
//!
//! The options are in the body beside the change, and are left out unless set. A node of an older version therefore
//! takes a plain change, and refuses one with an option instead of carrying a dry run out.

use std::ops::Not;

use polyraft::{Loss, Risk};
use serde::{Deserialize, Serialize};

/// The body of `POST /cluster/changes` and `POST /cluster/removals`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangeRequest<C> {
    /// How the change is to be treated.
    #[serde(flatten)]
    pub options: ChangeOptions,
    /// A [`ClusterChange`](crate::cluster::cluster_report::ClusterChange) or a
    /// [`ClusterRemoval`](crate::cluster::cluster_report::ClusterRemoval).
    #[serde(flatten)]
    pub change: C,
}

impl<C> ChangeRequest<C> {
    /// A change with these options.
    pub fn new(change: C, options: ChangeOptions) -> Self {
        Self { options, change }
    }
}

/// Options of a node's removal and of a keyspace's move. The removal of a keyspace takes `dry_run` alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ChangeOptions {
    /// Answer as if the change were asked for, and change nothing.
    #[serde(skip_serializing_if = "Not::not")]
    pub dry_run: bool,
    /// Cancel the change in progress. Stands alone.
    #[serde(skip_serializing_if = "Not::not")]
    pub cancel: bool,
    /// Go on whatever is at risk: data, a quorum, or a running node that is called dead.
    #[serde(skip_serializing_if = "Not::not")]
    pub accept_data_loss: bool,
    /// Go on though groups are left with fewer live replicas, as long as each keeps its data and a quorum.
    #[serde(skip_serializing_if = "Not::not")]
    pub accept_fewer_replicas: bool,
}

impl ChangeOptions {
    /// Whether no option is set.
    pub fn is_plain(self) -> bool {
        self == Self::default()
    }

    /// Whether a risk is accepted.
    pub(crate) fn accepts(self, risk: &Risk) -> bool {
        self.accept_data_loss || self.accept_fewer_replicas && costs_only_replicas(risk)
    }
}

/// Whether data and quorum stay.
pub(crate) fn costs_only_replicas(risk: &Risk) -> bool {
    matches!(risk, Risk::Group { loss: Loss::Redundancy | Loss::Writes, .. })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use polyraft::{GroupId, NodeId};

    use super::*;
    use crate::cluster::cluster_report::ClusterRemoval;

    const REMOVAL: ClusterRemoval = ClusterRemoval::Node { node: 3, is_dead: false };

    /// Goal: an older node never carries a dry run out. Method: its parser of the body.
    #[test]
    fn an_older_node_takes_a_plain_change_and_refuses_every_option() {
        let plain = ChangeOptions::default();
        for options in [
            plain,
            ChangeOptions { dry_run: true, ..plain },
            ChangeOptions { cancel: true, ..plain },
            ChangeOptions { accept_data_loss: true, ..plain },
            ChangeOptions { accept_fewer_replicas: true, ..plain },
        ] {
            let request = ChangeRequest::new(REMOVAL, options);
            let json = serde_json::to_string(&request).unwrap();
            assert_eq!(serde_json::from_str::<ChangeRequest<_>>(&json).unwrap(), request);
            let older = serde_json::from_str::<ClusterRemoval>(&json).ok();
            assert_eq!(older, options.is_plain().then_some(REMOVAL), "{json}");
        }
    }

    #[test]
    fn a_misspelt_option_is_refused() {
        let json = r#"{"removal":"node","node":3,"dryrun":true}"#;
        let error = serde_json::from_str::<ChangeRequest<ClusterRemoval>>(json).unwrap_err();
        assert!(error.to_string().contains("dryrun"), "{error}");
    }

    #[test]
    fn an_option_never_covers_a_worse_loss() {
        let of_group = |loss| Risk::Group {
            group: GroupId::new(1),
            name: "a".into(),
            loss,
            down: BTreeSet::new(),
        };
        let [fewer, quorum, data] = [Loss::Redundancy, Loss::Quorum, Loss::Data].map(of_group);
        let risks = [fewer, quorum, data, Risk::NodeRuns { node: NodeId::new(2) }];
        let accepted = |options: ChangeOptions| risks.each_ref().map(|risk| options.accepts(risk));
        let plain = ChangeOptions::default();
        assert_eq!(accepted(plain), [false; 4]);
        let fewer = ChangeOptions { accept_fewer_replicas: true, ..plain };
        assert_eq!(accepted(fewer), [true, false, false, false]);
        assert_eq!(accepted(ChangeOptions { accept_data_loss: true, ..plain }), [true; 4]);
    }
}
