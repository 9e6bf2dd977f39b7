//! `polyraft groups`: the groups of a node that matter first, as a table or as JSON.

use clap::Args;
use polyraft_service::admin::group_costs::{BY_COST, CostlyGroups};
use polyraft_service::admin::group_ranking::{RankedGroups, TOP_DEFAULT, TOP_MAX, Titled};
use polyraft_service::cluster::wording;

use crate::commands::client::admin_args::{AdminArgs, Table};
use crate::commands::error::CommandError;

/// Arguments of `polyraft groups`.
#[derive(Debug, Args)]
pub struct GroupsArgs {
    #[command(flatten)]
    admin: AdminArgs,
    /// How many groups, from 1 to 1000.
    #[arg(long, default_value_t = TOP_DEFAULT as u64, value_parser = clap::value_parser!(u64).range(1..=TOP_MAX as u64))]
    top: u64,
    /// What comes first: most entries per second, most not yet applied, the highest term, the name, or most time for
    /// reads and writes within a second.
    #[arg(long, default_value = "hottest", value_parser = ["hottest", "lag", "term", "name", BY_COST])]
    by: String,
}

pub(crate) async fn run(args: GroupsArgs) -> Result<(), CommandError> {
    let path = format!("/groups?top={}&by={}", args.top, args.by);
    match args.by.as_str() {
        BY_COST => args.admin.show(&path, table_of_costs).await,
        _ => args.admin.show(&path, table).await,
    }
}

fn table_of_costs(answer: &Titled<CostlyGroups>) -> String {
    let costly = &answer.body;
    let mut table =
        Table::new([wording::names_heading(&answer.titles), "role", ">busy", ">entries/s", ">lag"]);
    for costly in &costly.groups {
        let ranked = &costly.ranked;
        table.push([
            answer.title(&ranked.group),
            ranked.group.role.clone(),
            format!("{:.1} %", 100.0 * costly.busy),
            format!("{:.1}", ranked.entries_per_second),
            ranked.lag_entries.to_string(),
        ]);
    }
    let (shown, total) = (costly.groups.len(), costly.groups_total);
    format!("node {}, {shown} of {total} groups\n\n{}", costly.node, table.text())
}

fn table(answer: &Titled<RankedGroups>) -> String {
    let ranked = &answer.body;
    let mut table = Table::new([
        wording::names_heading(&answer.titles),
        "role",
        ">term",
        ">leader",
        ">entries/s",
        ">lag",
        ">commit",
        "health",
    ]);
    for ranked in &ranked.groups {
        let group = &ranked.group;
        table.push([
            answer.title(group),
            group.role.clone(),
            group.term.to_string(),
            group.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string()),
            format!("{:.1}", ranked.entries_per_second),
            ranked.lag_entries.to_string(),
            group.commit.to_string(),
            wording::health(group, answer.outages.get(&group.group)),
        ]);
    }
    let (shown, total) = (ranked.groups.len(), ranked.groups_total);
    format!("node {}, {shown} of {total} groups\n\n{}", ranked.node, table.text())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use polyraft_service::admin::group_ranking::{RankBy, RankedGroup};

    use super::*;
    use crate::commands::Cli;
    use crate::report::GroupReport;

    #[test]
    fn a_table_shows_rates_and_lags() {
        let group = GroupReport {
            group: 7,
            name: "orders".into(),
            health: "healthy".into(),
            role: "leader".into(),
            term: 3,
            leader: Some(1),
            commit: 120,
            applied: 118,
            voters: 3,
        };
        let ranked = RankedGroups {
            node: 1,
            by: RankBy::Hottest,
            groups_total: 1000,
            groups: vec![RankedGroup::new(group, 12.345)],
        };
        let expected = "\
node 1, 1 of 1000 groups

keyspace  role    term  leader  entries/s  lag  commit  health
orders    leader     3       1       12.3    2     120  healthy
";
        let mut answer: Titled<_> =
            serde_json::from_slice(&serde_json::to_vec(&ranked).unwrap()).unwrap();
        assert_eq!(table(&answer), expected);
        answer.titles.insert(7, "events/3".into());
        answer.outages.insert(7, "its disks are full".into());
        let mut answer = serde_json::from_slice(&serde_json::to_vec(&answer).unwrap()).unwrap();
        let text = table(&answer);
        assert!(text.contains("\nname      role") && text.contains("\nevents/3  leader"), "{text}");
        assert!(text.ends_with("  no writes: its disks are full\n"), "{text}");
        answer.outages.clear();
        answer.body.groups[0].group.leader = None;
        assert!(table(&answer).ends_with("  no leader\n"), "{}", table(&answer));
    }

    #[test]
    fn what_the_node_would_refuse_is_refused_before_it_is_asked() {
        let parses =
            |args: &[&str]| Cli::try_parse_from([&["polyraft", "groups"], args].concat()).is_ok();
        assert!(parses(&[]) && parses(&["--top", "1000", "--by", "lag"]));
        assert!(!parses(&["--top", "0"]) && !parses(&["--top", "1001"]) && !parses(&["--by", "x"]));
    }
}
