//! What `polyraft topic` and `polyraft balance` print.

use indicatif::HumanBytes;
use polyraft_service::cluster::balance_view::{BalanceView, PlanView};
use polyraft_service::cluster::group_state::{AssignmentView, Conditions, Counts, GroupState};
use polyraft_service::cluster::topic_view::{TopicList, TopicSummary, TopicView};
use polyraft_service::cluster::wording;
use polyraft_service::kinds::KEYSPACE;

use crate::commands::client::admin_args::Table;
use crate::commands::client::spread_args::flags;
use crate::commands::cluster::tables::{or_unknown, shown, with_notes};

/// In the order of [`GroupState::troubles`].
const TROUBLES: [&str; 6] =
    ["leaderless", "refusing-writes", "under-replicated", "learner-behind", "moving", "misplaced"];

pub(super) fn topics(list: &TopicList) -> String {
    let mut table =
        Table::new(["topic", "kind", ">epoch", ">partitions", ">min-in-sync", "state", "spread"]);
    for topic in &list.topics {
        let TopicSummary { name, kind, epoch, spread, min_in_sync, counts, missing, .. } = topic;
        let [epoch, partitions, min] =
            [epoch.to_string(), (counts.groups + missing).to_string(), min_in_sync.to_string()];
        table.push([
            name.clone(),
            kind.clone(),
            epoch,
            partitions,
            min,
            state_of_topic(topic),
            flags(spread),
        ]);
    }
    let last = list.topics.last().map_or("", |topic| &topic.name);
    with_notes(
        table.text() + &more(list.more, &format!(": give --after {last}")),
        &notes(&list.conditions),
    )
}

pub(super) fn topic(view: &TopicView, has_lag: bool) -> String {
    let TopicSummary { name, kind, epoch, group_prefix, spread, min_in_sync, counts, .. } =
        &view.topic;
    let mut text = format!("topic: {name}\nkind: {kind}\nepoch: {epoch}\n");
    // etcd's clients need these names.
    if kind == KEYSPACE {
        text += &format!("groups: {group_prefix}INDEX\n");
    }
    text += &format!("spread: {}\nmin-in-sync: {min_in_sync}\n", flags(spread));
    text.extend(
        view.settings.iter().map(|(key, value)| format!("setting: {key}={}\n", shown(value))),
    );
    if !view.metadata.is_empty() {
        text += &format!("metadata: {}\n", shown(&view.metadata));
    }
    if let missing @ 1.. = view.topic.missing {
        text += &format!(
            "missing partitions: {missing}; restore them from a backup, or use `polyraft cluster recreate`\n"
        );
    }
    text += &format!("partitions: {}, {}\n\n", counts.groups, state_of_topic(&view.topic));
    text += &groups("partition", view.partitions.iter().map(|partition| &partition.state));
    if let Some(next) = view.partitions.last().map(|last| last.index as usize + 1) {
        text += &more(counts.groups.saturating_sub(next), &format!(": give --from {next}"));
    }
    let refusing = view.partitions.iter().map(|it| &it.state).filter(|it| it.is_refusing_writes);
    let why = |it: &GroupState| Some(format!("{}: {}", shown(&it.title), it.outage.as_ref()?));
    let notes = match wording::lines(refusing.filter_map(why)) {
        lines if lines.is_empty() => notes(&view.conditions),
        lines => format!("refusing writes:\n{lines}{}", notes(&view.conditions)),
    };
    with_notes(if has_lag { text + "\n" + &lags(view) } else { text }, &notes)
}

pub(super) fn balance(view: &BalanceView) -> String {
    let mut table = Table::new([
        ">node",
        "zone",
        "rack",
        "state",
        ">weight",
        ">replicas",
        ">out-of-sync",
        ">leaders",
    ]);
    for it in &view.nodes {
        let [zone, rack, state] = [&it.zone, &it.rack, &it.state].map(|text| cell(text));
        let [weight, replicas, behind, leaders] =
            [it.weight as usize, it.replicas, it.out_of_sync, it.leaders].map(|n| n.to_string());
        table.push([it.node.to_string(), zone, rack, state, weight, replicas, behind, leaders]);
    }
    let mut text = format!(
        "{}\ngroups: {}, {}\n",
        table.text(),
        view.counts.groups,
        state(&view.counts, view.counts.lost)
    );
    if !view.groups.is_empty() {
        text += &format!("\n{}{}", groups("group", view.groups.iter()), more(view.more, ""));
    }
    with_notes(text, &notes(&view.conditions))
}

pub(super) fn plan(plan: &PlanView) -> String {
    let mut table = Table::new(["group", "reason", "from", "to", ">bytes"]);
    for it in &plan.moves {
        let bytes = or_unknown(it.bytes.map(HumanBytes));
        table.push([shown(&it.title), it.reason.clone(), nodes(&it.from), nodes(&it.to), bytes]);
    }
    let (table, bytes) = (table.text() + &more(plan.more, ""), HumanBytes(plan.bytes));
    let mut text = match plan.moves.len() + plan.more {
        0 => "nothing to move\n".to_owned(),
        count => format!("{table}\n{count} moves; those of known size copy {bytes}\n"),
    };
    text.extend(plan.warnings.iter().map(|warning| format!("warning: {warning}\n")));
    text
}

fn groups<'a>(heading: &str, groups: impl Iterator<Item = &'a GroupState>) -> String {
    let mut table = Table::new([
        heading,
        ">leader",
        ">term",
        ">preferred",
        "voters",
        "learners",
        "in-sync",
        "notes",
    ]);
    for it in groups {
        let pins = [("pinned", it.is_pinned), ("leader-pinned", it.is_leader_pinned)];
        let notes =
            TROUBLES.into_iter().zip(it.troubles()).chain([("damaged", it.is_damaged)]).chain(pins);
        let notes = Vec::from_iter(notes.filter(|(_, is)| *is).map(|(word, _)| word)).join(",");
        let [leader, term, preferred] =
            [it.leader, it.term, it.desired.preferred_leader].map(or_unknown);
        let [voters, learners, in_sync] = [&it.desired.voters, &it.desired.learners, &it.in_sync]
            .map(|ids| cell(&wording::ids(ids)));
        table.push([shown(&it.title), leader, term, preferred, voters, learners, in_sync, notes]);
    }
    table.text()
}

fn lags(view: &TopicView) -> String {
    let mut table = Table::new(["partition", ">node", ">lag-entries", ">lag-ms", "state"]);
    for partition in &view.partitions {
        let title = &partition.state.title;
        if partition.lag.is_empty() {
            table.push([title.as_str(), "", "", "", "no leader answers"].map(cell));
        }
        for lag in &partition.lag {
            let [node, entries, ms] = [lag.node, lag.entries, lag.time_ms].map(|n| n.to_string());
            table.push([title.clone(), node, entries, ms, lag.state.clone()]);
        }
    }
    table.text()
}

/// `1,2,3 learners 4 leader 1`.
fn nodes(nodes: &AssignmentView) -> String {
    let mut text = wording::ids(&nodes.voters);
    if !nodes.learners.is_empty() {
        text += &format!(" learners {}", wording::ids(&nodes.learners));
    }
    text.extend(nodes.preferred_leader.map(|leader| format!(" leader {leader}")));
    text
}

/// A node of release 0.1.2 counts lost partitions only as `missing`.
fn state_of_topic(topic: &TopicSummary) -> String {
    state(&topic.counts, topic.missing)
}

fn state(counts: &Counts, lost: usize) -> String {
    let found = counts
        .troubles()
        .into_iter()
        .zip(TROUBLES)
        .chain([(counts.damaged, "damaged"), (lost, "lost")])
        .filter(|(count, _)| *count > 0);
    let text = wording::list(found.map(|(count, word)| format!("{count} {word}")), ", ");
    if text.is_empty() { "healthy".to_owned() } else { text }
}

fn notes(conditions: &Conditions) -> String {
    let mut notes = String::new();
    if !conditions.is_confirmed {
        notes += "no quorum of the registry answers: this may be out of date\n";
    }
    if !conditions.unconnected.is_empty() {
        notes += &format!("not connected: {}\n", wording::nodes(&conditions.unconnected));
    }
    if conditions.has_faulty_link {
        notes += "this node has a broken or slow link, and may miss leaders: ask another node\n";
    }
    if !conditions.damaged.is_empty() {
        let nodes = wording::nodes(&conditions.damaged);
        notes += &format!("data on {nodes} is damaged: `polyraft status` there names it\n");
    }
    if conditions.is_paused {
        notes +=
            "the balancer is paused, and replaces no dead node until `polyraft balance --apply`\n";
    }
    notes
}

fn more(count: usize, advice: &str) -> String {
    if count == 0 { String::new() } else { format!("and {count} more{advice}\n") }
}

fn cell(text: &str) -> String {
    or_unknown(Some(text).filter(|text| !text.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_partition_shows_whichever_release_answers() {
        let mut counts = serde_json::to_value(Counts::default()).unwrap();
        counts["groups"] = 2.into();
        counts.as_object_mut().unwrap().remove("lost");
        let of_older_node = serde_json::json!({
            "name": "t", "kind": "kafka", "epoch": 1, "group_prefix": "", "spread": {},
            "min_in_sync": 2, "counts": counts, "missing": 1,
        });
        assert_eq!(state_of_topic(&serde_json::from_value(of_older_node).unwrap()), "1 lost");
    }
}
