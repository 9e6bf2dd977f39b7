//! Views for tests of what commands make of them.

use super::*;
use crate::cluster::cluster_report::KeyspaceReport;

/// The group of the keyspace `app`.
pub const APP: u64 = 7;

impl ClusterView {
    /// Node 1's view of three nodes in good health, with the keyspace `app` on all of them.
    pub fn of_three() -> Self {
        let all = BTreeSet::from([1, 2, 3]);
        let member = |node: &u64| MemberReport {
            node: *node,
            address: format!("db-{node}:7400"),
            state: "member".to_owned(),
            replicas: 2,
            leaving: 0,
            leads: usize::from(*node == 1),
        };
        let group = |name: &str| GroupView {
            title: None,
            outage: None,
            is_unseen: false,
            name: name.to_owned(),
            leader: Some(1),
            is_everywhere: true,
            asked: all.clone(),
            voters: all.clone(),
            live: all.clone(),
            has_quorum: true,
            needs_witness: false,
            lacks_replicas: false,
            unplaced: 0,
            awaits_restore: false,
        };
        let up = NodeView { is_up: true, version: Some(2), ..NodeView::default() };
        let health = HealthView {
            node: 1,
            is_confirmed: true,
            age_ms: Some(0),
            cluster_version: 2,
            nodes: all.iter().map(|node| (*node, up.clone())).collect(),
            registry: Some(group("__meta")),
            keyspaces: [(APP, group("app"))].into(),
            ..HealthView::default()
        };
        let app = KeyspaceReport {
            group: APP,
            name: "app".into(),
            nodes: vec![1, 2, 3],
            is_settled: true,
        };
        let nodes = all.iter().map(member).collect();
        let report = ClusterReport { has_registry: true, nodes, keyspaces: vec![app] };
        Self { report, health: Some(health), ..Self::default() }
    }

    /// The health in this view.
    pub fn health_mut(&mut self) -> &mut HealthView {
        self.health.as_mut().expect("the view has health")
    }

    /// The keyspace `app`.
    pub fn app(&mut self) -> &mut GroupView {
        self.health_mut().keyspaces.get_mut(&APP).expect("app is not deleted")
    }

    /// Sets the state of a member.
    pub fn set_state(&mut self, node: u64, state: &str) {
        self.report.nodes[node as usize - 1].state = state.to_owned();
    }

    /// The node has stopped.
    pub fn stop(&mut self, node: u64) {
        let health = self.health_mut();
        health.nodes.get_mut(&node).expect("it is a member").is_up = false;
        for group in health.registry.iter_mut().chain(health.keyspaces.values_mut()) {
            group.live.remove(&node);
            group.has_quorum = group.live.len() * 2 > group.voters.len();
            group.lacks_replicas = group.live.len() < group.asked.len();
        }
        health.is_confirmed = health.registry.as_ref().expect("there is a registry").has_quorum;
    }

    /// The keyspace `app` is being deleted, and these nodes still have a replica.
    pub fn delete_app(&mut self, holders: &[u64]) {
        self.report.keyspaces[0].is_settled = false;
        self.health_mut().keyspaces.remove(&APP);
        self.health_mut().deleting.insert(APP, holders.iter().copied().collect());
    }
}

/// Goal: commands and nodes of two versions read each other's answers.
#[cfg(test)]
#[test]
fn a_view_is_a_report_with_more_fields() {
    let view = ClusterView::of_three();
    let json = serde_json::to_string(&view).unwrap();
    assert_eq!(serde_json::from_str::<ClusterView>(&json).unwrap(), view);
    assert_eq!(serde_json::from_str::<ClusterReport>(&json).unwrap(), view.report);
    let older = serde_json::to_string(&view.report).unwrap();
    assert_eq!(serde_json::from_str::<ClusterView>(&older).unwrap().health, None);
}
