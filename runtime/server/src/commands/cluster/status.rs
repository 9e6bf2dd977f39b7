//! `polyraft status`: a node's own report, as a table or as JSON.

use std::fmt::Write;

use clap::Args;
use polyraft::REGISTRY_GROUP;
use polyraft_service::admin::status_report::StatusReport;
use polyraft_service::cluster::wording;

use crate::commands::client::admin_args::{AdminArgs, Table};
use crate::commands::error::CommandError;
use crate::report::PeerReport;

/// Arguments of `polyraft status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    #[command(flatten)]
    admin: AdminArgs,
}

pub(crate) async fn run(args: StatusArgs) -> Result<(), CommandError> {
    args.admin.show("/status", table).await
}

fn table(status: &StatusReport) -> String {
    let StatusReport { report, fenced, unready, damage, .. } = status;
    let mut text = format!(
        "node {} of cluster {:?}, {} groups, {} KiB on disk\n",
        report.node,
        report.cluster,
        report.groups.len(),
        report.storage_bytes >> 10
    );
    if let Some(failure) = &report.storage_failure {
        let _ = writeln!(text, "  acknowledges nothing any more, restart it: {failure}");
    }
    if let Some(why) = fenced {
        let _ = writeln!(text, "  fenced, and serves nothing any more: {why}");
    }
    if report.is_removed {
        text += "  the cluster has removed this node: stop it\n";
    }
    for why in &report.waits_for {
        let _ = writeln!(text, "  no group is bootstrapped yet: {why}");
    }
    for group in &report.founded_apart {
        let group = match *group == REGISTRY_GROUP.get() {
            true => "the registry".to_owned(),
            false => format!("group {group}"),
        };
        let _ = writeln!(
            text,
            "  {group} was bootstrapped separately from the cluster's: both have data"
        );
    }
    for peer in &report.peers {
        let _ = writeln!(text, "  peer {} at {}: {}", peer.node, peer.address, link(peer));
    }
    if let Some(seconds) = status.scrub_age_seconds {
        let _ = writeln!(text, "  the last scrub ended {} min ago", seconds / 60);
    }
    if !damage.is_empty() {
        let _ = write!(text, "\ndamaged:\n{}", wording::lines(damage));
    }
    if !status.impairments.is_empty() {
        let _ = write!(text, "\nimpaired:\n{}", wording::lines(&status.impairments));
    }
    if !unready.is_empty() {
        let _ = write!(text, "\nnot ready:\n{}", wording::lines(unready));
    }
    let names = wording::names_heading(&status.titles);
    let mut groups =
        Table::new([names, "role", ">term", ">leader", ">commit", ">applied", "health"]);
    for group in &report.groups {
        groups.push([
            status.titles.get(&group.group).unwrap_or(&group.name).clone(),
            group.role.clone(),
            group.term.to_string(),
            group.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string()),
            group.commit.to_string(),
            group.applied.to_string(),
            wording::health(group, status.outages.get(&group.group)),
        ]);
    }
    text + "\n" + &groups.text()
}

fn link(peer: &PeerReport) -> String {
    match (peer.connected, peer.round_trip_us, &peer.last_error) {
        (true, Some(us), _) => format!("connected, round trip {us} µs"),
        (true, None, _) => "connected".to_owned(),
        (false, _, Some(error)) => format!("not connected: {error}"),
        (false, _, None) => "not connected".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{GroupReport, NodeReport};

    /// As a node of an older version tells it.
    fn table(report: &NodeReport) -> String {
        super::table(&serde_json::from_slice(&serde_json::to_vec(report).unwrap()).unwrap())
    }

    #[test]
    fn a_table_shows_links_and_groups() {
        let report = NodeReport {
            node: 1,
            cluster: "dev".into(),
            storage_bytes: 4096,
            storage_failure: None,
            certificates: None,
            refused: Default::default(),
            peers: vec![PeerReport {
                node: 2,
                address: "127.0.0.1:2480".into(),
                connected: false,
                round_trip_us: None,
                own_certificate_is_current: None,
                certificate: None,
                last_error: Some("refused".into()),
            }],
            waits_for: vec![],
            founded_apart: vec![],
            is_removed: false,
            groups: vec![GroupReport {
                group: 1,
                name: "default".into(),
                health: "healthy".into(),
                role: "follower".into(),
                term: 3,
                leader: None,
                commit: 9,
                applied: 8,
                voters: 3,
            }],
        };
        let expected = "\
node 1 of cluster \"dev\", 1 groups, 4 KiB on disk
  peer 2 at 127.0.0.1:2480: not connected: refused

keyspace  role      term  leader  commit  applied  health
default   follower     3    none       9        8  no leader
";
        assert_eq!(table(&report), expected);
        let waiting = NodeReport { waits_for: vec!["node 1 has data".into()], ..report.clone() };
        assert!(table(&waiting).contains("\n  no group is bootstrapped yet: node 1 has data\n"));
        let apart = NodeReport { founded_apart: vec![7], ..report.clone() };
        assert!(
            table(&apart).contains("\n  group 7 was bootstrapped separately from the cluster's: ")
        );
        let removed = NodeReport { is_removed: true, ..report.clone() };
        assert!(table(&removed).contains("\n  the cluster has removed this node: stop it\n"));
        let (fenced, unready) = (Some("an older copy".into()), vec!["a: no leader".into()]);
        let mut status: StatusReport =
            serde_json::from_value(serde_json::to_value(&report).unwrap()).unwrap();
        (status.fenced, status.unready) = (fenced, unready);
        status.damage = vec!["a: a block".into()];
        status.scrub_age_seconds = Some(130);
        status.outages.insert(1, "its disks are full".into());
        let told = super::table(&status);
        assert!(told.ends_with("  no writes: its disks are full\n"), "{told}");
        assert!(told.contains("scrub ended 2 min ago\n\ndamaged:\n  a: a block\n"), "{told}");
        assert!(
            told.contains("\n  fenced, and serves nothing any more: an older copy\n"),
            "{told}"
        );
        assert!(told.contains("\nnot ready:\n  a: no leader\n"), "{told}");
        let failed = NodeReport { storage_failure: Some("the log: EIO".into()), ..report };
        assert!(
            table(&failed)
                .contains("\n  acknowledges nothing any more, restart it: the log: EIO\n")
        );
    }
}
