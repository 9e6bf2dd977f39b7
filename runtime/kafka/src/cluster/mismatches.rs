//! Mismatches: settings of `[server.kafka]` that are right on each node, and wrong together. Every node warns of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Cluster;
use super::machine::{BrokerRow, ListenerRow};

/// Between two checks.
const INTERVAL: Duration = Duration::from_secs(5);
/// Checks after which a warning is repeated.
const REPEATED_AFTER: usize = 120;

impl Cluster {
    pub(super) async fn warn_of_mismatches(&self) {
        self.in_use().await;
        let mut known = Vec::new();
        for check in (1..=REPEATED_AFTER).cycle() {
            // First, since the rows at a start may be those of the settings before.
            tokio::time::sleep(INTERVAL).await;
            let (mut brokers, members) = (self.shared.borrow().brokers.clone(), self.members());
            brokers.retain(|node, _| members.iter().any(|member| member.get() == *node));
            let found = mismatches(&brokers);
            for mismatch in
                found.iter().filter(|it| !known.contains(*it) || check == REPEATED_AFTER)
            {
                tracing::warn!("{mismatch}");
            }
            known = found;
        }
    }
}

fn mismatches(brokers: &BTreeMap<u64, BrokerRow>) -> Vec<String> {
    let (mut found, mut addresses) = (Vec::new(), BTreeMap::new());
    let has_sasl = brokers.values().any(|row| row.sasl);
    for (node, BrokerRow { host, port, sasl, .. }) in brokers {
        if host.is_empty() {
            found.push(format!("node {node} has no [server.kafka]: Kafka's clients cannot reach the partitions that only it can lead"));
            continue;
        }
        if has_sasl && !sasl {
            found.push(format!("node {node} lacks server.kafka.sasl, which others have: its clients need no user or grant"));
        }
        if let Some(other) = addresses.insert((host, port), node) {
            found.push(format!("nodes {other} and {node} both advertise {host}:{port}: give each its own server.kafka.advertise"));
        }
    }
    found.extend(of_further_listeners(brokers));
    found
}

fn of_further_listeners(brokers: &BTreeMap<u64, BrokerRow>) -> Vec<String> {
    let all = brokers.values().flat_map(|row| &row.listeners);
    let mut found = Vec::new();
    for name in BTreeSet::from_iter(all.clone().map(|it| &it.name)) {
        let has_sasl = all.clone().any(|it| it.name == *name && it.sasl);
        let mut addresses = BTreeMap::new();
        for (node, row) in brokers {
            let Some(ListenerRow { host, port, sasl, .. }) =
                row.listeners.iter().find(|it| it.name == *name)
            else {
                found.push(format!("node {node} lacks the Kafka listener {name:?}: its clients cannot reach the partitions that this node leads"));
                continue;
            };
            if has_sasl && !sasl {
                found.push(format!("node {node} lacks sasl on the Kafka listener {name:?}, which others have: its clients need no user or grant"));
            }
            if let Some(other) = addresses.insert((host, port), node) {
                found.push(format!("nodes {other} and {node} both advertise {host}:{port} for the Kafka listener {name:?}"));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mismatch_names_its_nodes() {
        let row = |host: &str, sasl| BrokerRow {
            host: host.into(),
            port: 9092,
            sasl,
            ..Default::default()
        };
        let found = |rows: &[BrokerRow]| mismatches(&(1..).zip(rows.iter().cloned()).collect());
        assert_eq!(found(&[row("a", true), row("b", true)]), [""; 0]);
        let found = found(&[row("a", true), row("a", true), row("c", false), row("", false)]);
        let starts = [
            "nodes 1 and 2 both advertise a:9092",
            "node 3 lacks server.kafka.sasl",
            "node 4 has no",
        ];
        assert!(
            found.len() == 3 && found.iter().zip(starts).all(|(it, start)| it.starts_with(start)),
            "{found:?}"
        );
    }

    #[test]
    fn a_further_listener_is_compared_with_those_of_its_name() {
        let with = |sasl| {
            let listener = ListenerRow { name: "out".into(), host: "a".into(), port: 1, sasl };
            BrokerRow { listeners: vec![listener], ..Default::default() }
        };
        let rows = [(1, with(true)), (2, with(false)), (3, BrokerRow::default())];
        let found = of_further_listeners(&rows.into());
        let starts = ["node 2 lacks sasl", "nodes 1 and 2 both advertise a:1", "node 3 lacks the"];
        assert!(
            found.len() == 3 && found.iter().zip(starts).all(|(it, start)| it.starts_with(start)),
            "{found:?}"
        );
    }
}
