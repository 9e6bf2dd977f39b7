//! Findings: what is wrong with the cluster, and what to do about it. The worst one gives the verdict.

use serde::Serialize;

use super::rows::{Lists, Row};
use super::snapshot::Facts;
use crate::cluster::wording;

/// A disk that is fuller gets a warning. The balancer begins to relieve it here.
const DISK_PERCENT_MAX: u64 = 85;
/// As for the alert `PolyraftBackupOld`.
const BACKUP_AGE_MAX_MS: u64 = 2 * DAY_MS;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// A transaction is named from this age on, and from the second it has outlasted every timeout.
const TRANSACTION_AGES_S: (u64, u64) = (10, 16 * 60);
const CUT_OFF: &str = "cut off";
const ASK_ANOTHER: &str = "Open the console of another node, which may see more.";
const FREE_SPACE: &str =
    "Free space on that disk or enlarge it, shorten a topic's retention, or add a node.";
const CHECK_NETWORK: &str =
    "Check the network between these nodes. They need UDP in both directions.";

/// How bad something is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Level {
    Good,
    /// Worth knowing. The cluster is healthy all the same.
    Note,
    Warning,
    /// Clients are served, but a further fault may stop them.
    Degraded,
    /// Some clients cannot write.
    Outage,
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct Finding {
    pub level: Level,
    pub what: String,
    /// Commands stand between backticks.
    pub advice: String,
    /// The list that says more, if one does.
    pub list: &'static str,
}

impl Finding {
    fn new(level: Level, what: String, advice: impl Into<String>, list: &'static str) -> Self {
        Self { level, what, advice: advice.into(), list }
    }
}

/// Such as "1 partition" and "2 partitions".
pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

pub(super) fn and_more(count: usize) -> String {
    if count == 0 { String::new() } else { format!(" and {count} more") }
}

/// Causes come before their effects.
pub(super) fn all(facts: &Facts<'_>, lists: &Lists) -> Vec<Finding> {
    if let Some(why) = &facts.health.out_of_service {
        let what = format!("This node knows nothing current, because {why}.");
        return vec![Finding::new(Level::Outage, what, ASK_ANOTHER, "")];
    }
    let of_nodes = facts.health.nodes.keys().flat_map(|node| node_findings(facts, *node));
    let mut of_nodes = Vec::from_iter(of_nodes);
    // A node is cut off because others are down.
    of_nodes.sort_by_key(|(word, it)| (std::cmp::Reverse(it.level), word == CUT_OFF));
    let mut found = Vec::from_iter(of_nodes.into_iter().map(|(_, finding)| finding));
    found.extend(of_cluster(facts));
    found.extend(of_groups(lists, !found.is_empty()));
    if let Some(objection) =
        facts.objection.filter(|_| found.iter().all(|it| it.level < Level::Degraded))
    {
        let what = format!("The cluster is {}.", objection.trim_end().replace('\n', " "));
        found.insert(
            0,
            Finding::new(
                Level::Degraded,
                what,
                "Stop no node until `polyraft cluster check` passes.",
                "",
            ),
        );
    }
    found.extend(of_consumers(&lists.consumers));
    found.extend(of_transactions(facts));
    found.extend(of_maintenance(facts));
    found
}

/// Each with a word or two for the node's row.
pub(super) fn node_findings(facts: &Facts<'_>, node: u64) -> Vec<(String, Finding)> {
    let mut found = Vec::new();
    let mut add = |word: &str, level, what: &str, advice: &str| {
        found.push((
            word.to_owned(),
            Finding::new(level, format!("Node {node}{what}."), advice, "nodes"),
        ));
    };
    if let Some((word, what, advice)) = absence(facts, node) {
        add(word, Level::Degraded, &what, &advice);
    }
    let report = facts.report(node);
    let problems = report.map_or(&[][..], |it| &it.problems);
    let has = |wanted: &str| problems.iter().any(|(name, _)| name == wanted);
    let percent = report
        .and_then(|it| it.disk)
        .map(|(all, free)| 100 - (free.min(all) as u128 * 100 / all.max(1) as u128) as u64);
    for (name, text) in problems {
        let (word, level, advice) = advice_on(name);
        let share = percent.filter(|_| name == "low_space").map(|it| format!(" ({it} %)"));
        add(word, level, &format!(": {text}{}", share.unwrap_or_default()), advice);
    }
    if let Some(percent) = percent.filter(|it| *it > DISK_PERCENT_MAX && !has("low_space")) {
        add(
            "disk nearly full",
            Level::Warning,
            &format!(": its disk is {percent} % full"),
            FREE_SPACE,
        );
    }
    if facts.health.stalled.contains(&node) && !has("disk_stalled") {
        let (word, level, advice) = advice_on("disk_stalled");
        add(word, level, ": its disk is stalled or full", advice);
    }
    if facts.damaged.0.contains(&node) && !has("damaged") {
        let (word, level, advice) = advice_on("damaged");
        add(word, level, " has damaged data", advice);
    }
    if report.is_some_and(|it| {
        it.scrub_interval_ms > 0
            && it.scrub_age_ms.unwrap_or(it.uptime_ms) > it.scrub_interval_ms.saturating_add(DAY_MS)
    }) {
        add(
            "scrub overdue",
            Level::Warning,
            ": its scrub is overdue",
            "Raise `compare.bytes_per_second`.",
        );
    }
    found
}

/// Why a node does not take part: a word, the rest of a sentence, and advice.
fn absence(facts: &Facts<'_>, node: u64) -> Option<(&'static str, String, String)> {
    let seen = facts.health.nodes.get(&node)?;
    Some(match &seen.unknown {
        _ if seen.has_new_disk => (
            "new disk",
            " has come back with an empty disk".into(),
            "Wait: the cluster takes it back by itself. Its log says if it cannot.".into(),
        ),
        Some(why) => (
            "not connected",
            format!(" is not connected to this node: {why}"),
            format!("Check its address and its certificate. {ASK_ANOTHER}"),
        ),
        // A removal needs the registry's quorum.
        None if !seen.is_up && !facts.health.is_confirmed => {
            ("down", " is down, or out of reach".into(), "Start it, or mend its network.".into())
        }
        None if !seen.is_up => (
            "down",
            " is down, or out of reach".into(),
            format!(
                "Start it, or mend its network. If it is gone for good: `polyraft cluster remove {node} --dead`."
            ),
        ),
        None if seen.is_silent || facts.health.unheard.contains(&node) => (
            "not answering",
            " is connected, but does not answer in time".into(),
            "Check its load and its network. Restart it if it hangs.".into(),
        ),
        None => return None,
    })
}

/// For a problem in a node's report: a word for its row, its level, and advice.
fn advice_on(problem: &str) -> (&'static str, Level, &'static str) {
    const STATUS: &str = "`polyraft status` on that node says more. See deploy/INCIDENTS.md.";
    match problem {
        "low_space" => ("disk full", Level::Degraded, FREE_SPACE),
        "disk_stalled" => ("disk stalled", Level::Degraded, "Check that disk, and its free space."),
        "disk_slow" => ("disk slow", Level::Warning, "Check that disk, and what else uses it."),
        "storage_failed" => {
            ("store failed", Level::Degraded, "Check that disk, then restart the node.")
        }
        "damaged" => ("damaged", Level::Degraded, STATUS),
        "faulted" => ("replicas faulted", Level::Degraded, STATUS),
        "stuck_replicas" => ("replicas stuck", Level::Degraded, STATUS),
        "cut_off" => (
            CUT_OFF,
            Level::Degraded,
            "Start the other nodes. If they run, check the network, and open the console of one of them.",
        ),
        "broken_link" | "slow_link" => ("faulty link", Level::Degraded, CHECK_NETWORK),
        "certificate" => ("certificate ends", Level::Warning, "Renew it. See deploy/SECURITY.md."),
        "expired" => (
            "certificate expired",
            Level::Degraded,
            "Its log says which. Renew it: see deploy/SECURITY.md.",
        ),
        "wrong_clock" => ("wrong clock", Level::Warning, "Synchronise its clock."),
        "injected" => (
            "faults injected",
            Level::Warning,
            "End the test, or restart the node without `--chaos`.",
        ),
        _ => ("impaired", Level::Warning, STATUS),
    }
}

fn of_cluster(facts: &Facts<'_>) -> Vec<Finding> {
    let (health, mut found) = (facts.health, Vec::new());
    if !health.faulty_links.is_empty() {
        let pairs = health.faulty_links.iter().map(|(one, other)| format!("{one} and {other}"));
        let what =
            format!("Links are broken or slow between nodes {}.", wording::list(pairs, "; "));
        found.push(Finding::new(Level::Degraded, what, CHECK_NETWORK, "nodes"));
    }
    found.extend(health.unserved.iter().map(|sentence| {
        Finding::new(
            Level::Degraded,
            format!("A service fails: {sentence}."),
            "Read the log of that node.",
            "nodes",
        )
    }));
    if let Some(why) = health.staleness() {
        let what = format!("This view may be out of date: {why}.");
        found.push(Finding::new(Level::Degraded, what, ASK_ANOTHER, ""));
    }
    if let Some(first) = health.disputed.first() {
        let what = format!(
            "The replicas of {first:?}{} differ, and no majority agrees.",
            and_more(health.disputed.len() - 1)
        );
        found.push(Finding::new(
            Level::Degraded,
            what,
            "Run `polyraft cluster compare`. See deploy/RECOVERY.md.",
            "",
        ));
    }
    found
}

/// One finding for those that take no writes, and one for those at risk.
fn of_groups(lists: &Lists, has_cause: bool) -> Vec<Finding> {
    let finding = |level| {
        let with = |rows: &[Row]| rows.iter().filter(|it| it.level == level).count();
        let first = lists.groups().find(|it| it.level == level)?;
        let counts = [(with(&lists.partitions), "partition"), (with(&lists.keyspaces), "keyspace")];
        let named = counts.iter().filter(|it| it.0 > 0).map(|(count, noun)| counted(*count, noun));
        let (named, Row { name, state, .. }) = (Vec::from_iter(named).join(" and "), first);
        let effect = if level == Level::Outage { "No writes to" } else { "At risk:" };
        let advice = match (level, state.as_str()) {
            (_, "lost") => {
                "`polyraft cluster restore` brings it back from a backup, and `polyraft cluster recreate` empty."
            }
            (_, "restore unfinished") => "Wait for the restore. If it was interrupted, repeat it.",
            (_, state) if state.ends_with("quota") => {
                "Compact the keyspace, delete keys, or raise its quota."
            }
            (Level::Outage, "no quorum") if has_cause => {
                "Bring their nodes back. If those are lost for good, see deploy/RECOVERY.md."
            }
            (Level::Outage, _) if has_cause => {
                "Mend the cause above. Writes then go on by themselves."
            }
            _ if has_cause => "Stop no other node until the cause above is mended.",
            _ => {
                "An election or a catch-up ends by itself. If this lasts, run `polyraft cluster status`."
            }
        };
        let state = state.trim_start_matches("no writes: ");
        let list = if counts[0].0 > 0 { "partitions" } else { "keyspaces" };
        Some(Finding::new(
            level,
            format!("{effect} {named}, such as {name:?}: {state}."),
            advice,
            list,
        ))
    };
    [Level::Outage, Level::Degraded].into_iter().filter_map(finding).collect()
}

fn of_consumers(consumers: &[Row]) -> Option<Finding> {
    let lagging = || consumers.iter().filter(|it| it.level == Level::Warning);
    let worst = lagging().max_by_key(|it| it.lag().map(|lag| lag.records))?;
    let (name, lag, others) = (&worst.name, worst.lag()?, lagging().count() - 1);
    let mut what =
        format!("Consumer group {name:?} is {} records behind in {:?}", lag.records, lag.topic);
    let advice = match worst.state.ends_with("no members") {
        true => {
            what += ", and has no members";
            "Start its consumers, or delete the group if it is obsolete."
        }
        false => "Look at its consumers: they are stuck, or too few.",
    };
    let others = if others == 0 {
        String::new()
    } else {
        format!(" Also lagging: {}.", counted(others, "other group"))
    };
    Some(Finding::new(Level::Warning, format!("{what}.{others}"), advice, "consumers"))
}

fn of_transactions(facts: &Facts<'_>) -> Option<Finding> {
    let reports = facts.health.nodes.keys().filter_map(|node| facts.report(*node));
    let oldest = reports.filter_map(|it| it.oldest_transaction.as_ref()).max();
    let (age_s, name) = oldest.filter(|(age_s, _)| *age_s >= TRANSACTION_AGES_S.0)?;
    let (level, advice) = match *age_s < TRANSACTION_AGES_S.1 {
        true => (
            Level::Note,
            "Readers of committed records wait until its producer ends it, or it times out.",
        ),
        false => (
            Level::Warning,
            "It ends once its coordinator has a quorum. See `polyraft cluster status`.",
        ),
    };
    let what = format!("The oldest open transaction is that of {name:?}, since {age_s} s.");
    Some(Finding::new(level, what, advice, ""))
}

fn of_maintenance(facts: &Facts<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    if facts.registry.is_balancing_paused() {
        let what = "The balancer is paused, and replaces no dead node.".to_owned();
        found.push(Finding::new(
            Level::Warning,
            what,
            "`polyraft balance --apply` resumes it.",
            "moves",
        ));
    }
    let advice = "Run `polyraft cluster backup DIR` every day.";
    match facts.backup_age_ms {
        Some(age) if age >= BACKUP_AGE_MAX_MS => {
            let what = format!("The last complete backup is {} days old.", age / DAY_MS);
            found.push(Finding::new(Level::Warning, what, advice, ""));
        }
        None if facts.view.report.has_registry => {
            found.push(Finding::new(
                Level::Note,
                "No complete backup has been taken.".into(),
                advice,
                "",
            ));
        }
        _ => {}
    }
    found
}
