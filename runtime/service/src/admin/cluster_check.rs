//! `GET /cluster/check`: is every node up and every group fully replicated, or may some nodes be stopped or wiped now?
//!
//! | answer | means |
//! |---|---|
//! | 200 | yes |
//! | 503 | not now; the groups at risk follow |
//! | 409 | the question names no member, or this node cannot assess the cluster any more |
//! | 400 | the question cannot be read |
//!
//! Promise: what no quorum confirms is never safe.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use polyraft::{ClusterHealth, GroupId, Node, NodeId, Outage, Risk};

use crate::admin::cluster_routes::Answer;
use crate::cluster::change_refusal;
use crate::cluster::cluster_view::{ClusterView, HealthView};
use crate::cluster::wording;

/// A node needs this long after its start to hear of its peers and their leaders. An earlier check would name false causes.
const STARTING_MAX: Duration = Duration::from_secs(2);

pub(crate) async fn check(
    State(node): State<Node>,
    Query(mut query): Query<Vec<(String, String)>>,
) -> Answer {
    let needs_zones = query.extract_if(.., |(key, _)| key == "zones").count() > 0;
    let without = match without_in(&query, node.id().get()) {
        Ok(without) => without,
        Err(rule) => return (StatusCode::BAD_REQUEST, rule),
    };
    let survey = Survey::take(&node).await;
    assess(&node, &survey, &survey.view(&node), &without, needs_zones)
}

/// What a check judges.
pub(super) struct Survey {
    pub health: ClusterHealth,
    is_confirmed: bool,
    is_bootstrapping: bool,
}

impl Survey {
    pub async fn take(node: &Node) -> Self {
        tokio::time::sleep(STARTING_MAX.saturating_sub(node.fitness().uptime())).await;
        // Before the survey: a registry that appears meanwhile is not in it.
        let is_bootstrapping = is_bootstrapping(node);
        let health = node.health().await;
        let is_confirmed = ClusterView::is_confirmed(node, &health).await;
        Self { health, is_confirmed, is_bootstrapping }
    }

    pub fn view(&self, node: &Node) -> ClusterView {
        ClusterView::of_survey(node, &self.health, self.is_confirmed)
    }
}

pub(super) fn assess(
    node: &Node,
    Survey { health, is_bootstrapping, .. }: &Survey,
    view: &ClusterView,
    without: &BTreeSet<u64>,
    needs_zones: bool,
) -> Answer {
    let mut stopped: BTreeSet<_> = without.iter().copied().map(NodeId::new).collect();
    if !stopped.is_empty() {
        stopped.extend(view.health.iter().flat_map(|it| &it.unheard).copied().map(NodeId::new));
    }
    let mut risks = health.risks_without(&stopped);
    for risk in &mut risks {
        if let (Risk::Group { group, name, .. }, Some(registry)) = (risk, &health.registry) {
            *name = wording::partition_title(registry, *group).unwrap_or_else(|| name.clone());
        }
    }
    let unregistered = health.registry.as_ref().and_then(|registry| registry.unregistered());
    let damaged = health.nodes.iter().filter(|(_, seen)| seen.bad_blocks > 0);
    let damaged: BTreeSet<u64> = damaged.map(|(id, _)| id.get()).collect();
    let risks = change_refusal::listed(&risks, |id| wording::label_in(&node.metadata(), id));
    let risks = risks + &outages_without(node, health.groups.keys().copied(), &stopped);
    let answer = match (verdict(view, without, risks), unregistered) {
        ((StatusCode::OK, _), _) if *is_bootstrapping => not_now(
            "the cluster has no registry yet, and cannot take a node back. It bootstraps one once all configured nodes run \
             and list the same nodes\n",
        ),
        ((StatusCode::OK, _), Some(late)) => not_now(&format!(
            "the registry is new, and waits until node {late} says which groups it stores\n"
        )),
        (verdict, _) => verdict,
    };
    let Some(seen) = &view.health else { return answer };
    match without.is_empty() {
        true => {
            let answer = with_lines(with_damage(answer, &damaged), &seen.node_troubles());
            with_zones(answer, health, needs_zones)
        }
        false if needs_zones => {
            (StatusCode::BAD_REQUEST, "give `without` or `zones`, not both\n".into())
        }
        false if answer.0 == StatusCode::OK => answer,
        false => with_lines(answer, &seen.unheard_line()),
    }
}

/// Lines if groups that take writes now would not without the nodes `stopped`, since others have full disks, broken links or no listener.
fn outages_without(
    node: &Node,
    groups: impl Iterator<Item = GroupId>,
    stopped: &BTreeSet<NodeId>,
) -> String {
    let fitness = node.fitness();
    let mut full = BTreeSet::new();
    let (mut without_space, mut without_leader, mut without_listener) = (0, 0, 0);
    for group in groups.filter(|group| !stopped.is_empty() && fitness.commits(*group)) {
        match fitness.outage_without(group, stopped) {
            Some(Outage::NoSpace { nodes, .. }) => {
                without_space += 1;
                full.extend(nodes.into_iter().map(NodeId::get));
            }
            Some(Outage::NoLeader) => without_leader += 1,
            Some(Outage::NoListener { .. }) => without_listener += 1,
            _ => {}
        }
    }
    let lines = [
        (format!("refuse writes, with full disks on {}", wording::nodes(&full)), without_space),
        ("stop, as links between their other nodes are broken or slow".to_owned(), without_leader),
        (
            "lose their clients, as none of their other nodes serves those".to_owned(),
            without_listener,
        ),
    ];
    let lines = lines.into_iter().filter(|(_, count)| *count > 0);
    lines.map(|(what, count)| format!("  groups would {what}: {count}\n")).collect()
}

/// Adds to a "safe" whether any one zone may fail. That is a condition only if it `is_needed`: two zones can never meet it.
fn with_zones(answer: Answer, health: &ClusterHealth, is_needed: bool) -> Answer {
    let (StatusCode::OK, text) = &answer else { return answer };
    match (super::zone_check::any_zone_may_fail(health), is_needed) {
        (None, false) => answer,
        (None, true) => not_now("all nodes are in one zone: set `labels.zone` in their files\n"),
        (Some(Err(lines)), true) => not_now(&lines),
        (Some(Ok(lines) | Err(lines)), _) => (StatusCode::OK, format!("{text}{lines}")),
    }
}

/// Adds the nodes with known damage to whatever else is wrong.
fn with_damage(answer: Answer, damaged: &BTreeSet<u64>) -> Answer {
    if damaged.is_empty() {
        return answer;
    }
    let nodes = wording::nodes(damaged);
    with_lines(answer, &format!("data on {nodes} is damaged: `polyraft status` there names it\n"))
}

/// Any line makes the answer "not safe".
fn with_lines(answer: Answer, lines: &str) -> Answer {
    match answer {
        (StatusCode::OK, _) if !lines.is_empty() => not_now(lines),
        (status, text) => (status, format!("{text}{lines}")),
    }
}

/// Whether the cluster bootstraps a registry by itself, and has not yet. That begins with a single replica.
fn is_bootstrapping(node: &Node) -> bool {
    let config = node.config().cluster();
    !node.has_registry() && config.nodes().len() > 1 && node.cluster_version() >= 1
}

/// The nodes that a query names. An unknown key is refused: it would get the answer to another question.
fn without_in(query: &[(String, String)], own: u64) -> Result<BTreeSet<u64>, String> {
    let mut without = BTreeSet::new();
    for (key, value) in query {
        if key != "without" {
            return Err(format!("{key:?} is unknown: the parameters are `without` and `zones`\n"));
        }
        for node in value.split(',') {
            let id =
                if node == "self" { Some(own) } else { node.parse().ok().filter(|id| *id > 0) };
            let rule =
                || format!("without = {value:?}: must be node ids or self, such as 3 or 3,4\n");
            without.insert(id.ok_or_else(rule)?);
        }
    }
    Ok(without)
}

/// `risks` lists what is at risk without these nodes.
fn verdict(view: &ClusterView, without: &BTreeSet<u64>, risks: String) -> Answer {
    let Some(health) = &view.health else { return not_now("this node has no view\n") };
    let nodes = wording::nodes(without);
    let is_removed = |node: &u64| view.member(*node).is_some_and(|node| node.state == "removed");
    if !without.is_empty() && without.iter().all(is_removed) {
        return (StatusCode::OK, format!("safe: the cluster has removed {nodes}\n"));
    }
    if let Some(why) = &health.out_of_service {
        return (StatusCode::CONFLICT, format!("{why}: ask another node\n"));
    }
    let troubles = wording::lines(health.troubles());
    if let Some(why) = health.staleness() {
        return not_now(&format!("{why}\n{troubles}"));
    }
    if let Some(unknown) = without.iter().find(|node| view.member(**node).is_none()) {
        return (StatusCode::CONFLICT, format!("node {unknown} is not part of the cluster\n"));
    }
    let absent = health.absent(health.groups().map(|(_, group)| group));
    match (without.is_empty(), troubles.is_empty(), risks.is_empty()) {
        (true, true, _) if !absent.is_empty() => {
            not_now(&format!("not every node answers ({absent})\n"))
        }
        (true, true, _) => (StatusCode::OK, "safe: every group has all of its replicas\n".into()),
        (true, false, _)
            if !health.lost.is_empty()
                || health.groups().any(|(_, group)| !group.takes_writes()) =>
        {
            not_now(&format!("some groups take no writes\n{troubles}{}", advice_on_faults(health)))
        }
        (true, false, _) => not_now(&format!("some groups lack replicas\n{troubles}")),
        (false, _, true) => {
            // An operator may have to stop a node to end the outage.
            let refusing = health.groups().filter(|(_, group)| group.outage.is_some()).count();
            let mut answer = format!("safe: {nodes} may be stopped now\n");
            if refusing > 0 {
                answer += &format!("groups that take no writes already: {refusing}\n");
            }
            if !health.lost.is_empty() {
                answer += "warning: these partitions are lost, and a service that needs one cannot start again:\n";
                answer += &wording::lines(health.lost.iter().cloned());
            }
            (StatusCode::OK, answer)
        }
        (false, _, false) => not_now(&format!("{nodes} must keep running\n{risks}")),
    }
}

/// A group whose nodes all answer needs no recovery, which the words "no quorum" would suggest.
fn advice_on_faults(health: &HealthView) -> &'static str {
    let answers = |node| health.nodes.get(node).is_some_and(|it| it.is_up && !it.is_silent);
    let mut stopped = health.groups().filter(|(_, it)| !it.has_quorum && !it.awaits_restore);
    match stopped.any(|(_, group)| group.voters.iter().all(answers)) {
        true => "a replica on a running node may be faulted: `polyraft status` there says why\n",
        false => "",
    }
}

fn not_now(why: &str) -> Answer {
    (StatusCode::SERVICE_UNAVAILABLE, format!("not safe: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_that_is_not_understood_gets_no_verdict() {
        let read = |key: &str, value: &str| without_in(&[(key.into(), value.into())], 2);
        assert_eq!(read("without", "self,3"), Ok([2, 3].into()));
        for (key, value) in [("without", ""), ("without", "0"), ("without", "x"), ("witout", "3")] {
            assert!(read(key, value).is_err(), "{key}={value}");
        }
    }

    #[test]
    fn a_node_that_does_not_answer_is_not_fine_though_no_group_needs_it() {
        let told = |view: &ClusterView| verdict(view, &BTreeSet::new(), String::new()).1;
        let mut view = ClusterView::of_three();
        view.app().asked.remove(&3);
        view.app().live.remove(&3);
        assert_eq!(told(&view), "not safe: not every node answers (silent or behind: node 3)\n");
        let mut view = ClusterView::of_three();
        view.health_mut().nodes.insert(8, Default::default());
        assert_eq!(told(&view), "not safe: not every node answers (down: node 8)\n");
    }

    #[test]
    fn only_a_confirmed_view_without_risks_is_safe() {
        let code = |view: &ClusterView, without: &[u64], risks: &str| {
            verdict(view, &without.iter().copied().collect(), risks.to_owned()).0.as_u16()
        };
        let mut view = ClusterView::of_three();
        assert_eq!([code(&view, &[], ""), code(&view, &[2], "")], [200, 200]);
        assert_eq!([code(&view, &[2], "  a risk\n"), code(&view, &[9], "")], [503, 409]);
        view.stop(3);
        let (status, text) = verdict(&view, &BTreeSet::new(), String::new());
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert!(text.contains("keyspace \"app\" lacks replicas: live on nodes 1,2, of"), "{text}");
        assert_eq!(code(&view, &[3], ""), 200);
        view.health_mut().is_confirmed = false;
        assert_eq!(code(&view, &[3], ""), 503);
        view.health_mut().out_of_service = Some("the cluster has removed node 1".into());
        view.set_state(1, "removed");
        assert_eq!([code(&view, &[1], ""), code(&view, &[2], "")], [200, 409]);
    }

    #[test]
    fn a_group_with_a_witness_has_a_quorum_and_is_not_safe() {
        let mut view = ClusterView::of_three();
        view.app().has_quorum = false;
        view.app().needs_witness = true;
        let text = verdict(&view, &BTreeSet::new(), String::new()).1;
        assert!(text.starts_with("not safe") && text.contains("keeps its quorum"), "{text}");
    }

    #[test]
    fn a_partition_that_takes_no_writes_is_not_safe_and_has_its_title() {
        let mut view = ClusterView::of_three();
        view.app().title = Some("orders/0".into());
        view.app().outage = Some("it has no leader".into());
        let text = verdict(&view, &BTreeSet::new(), String::new()).1;
        assert!(text.starts_with("not safe: some groups take no writes\n"), "{text}");
        assert!(
            text.ends_with("partition \"orders/0\" takes no writes: it has no leader\n"),
            "{text}"
        );
    }

    #[test]
    fn a_lost_quorum_is_the_headline() {
        let mut view = ClusterView::of_three();
        view.app().has_quorum = false;
        let text = verdict(&view, &BTreeSet::new(), String::new()).1;
        assert!(text.starts_with("not safe: some groups take no writes\n"), "{text}");
        assert!(text.contains("may be faulted"), "{text}");
        view.stop(3);
        assert!(!verdict(&view, &BTreeSet::new(), String::new()).1.contains("may be faulted"));
    }

    #[test]
    fn a_node_may_be_stopped_during_an_outage_which_is_named() {
        let mut view = ClusterView::of_three();
        view.app().outage = Some("full disks".into());
        let (status, text) = verdict(&view, &[3].into(), String::new());
        assert!(status == StatusCode::OK && text.ends_with("no writes already: 1\n"), "{text}");
        view.health_mut().lost.push("users/0".into());
        let (status, text) = verdict(&view, &[3].into(), String::new());
        assert!(status == StatusCode::OK && text.ends_with("again:\n  users/0\n"), "{text}");
    }

    #[test]
    fn a_faulty_link_is_not_safe() {
        let told = |view: &mut ClusterView| {
            with_lines((StatusCode::OK, "safe\n".into()), &view.health_mut().node_troubles()).1
        };
        let mut view = ClusterView::of_three();
        assert_eq!(told(&mut view), "safe\n");
        view.health_mut().faulty_links.push((1, 2));
        assert_eq!(
            told(&mut view),
            "not safe: some links are broken or slow\n  between nodes 1 and 2\n"
        );
    }

    #[test]
    fn damage_is_named_beside_other_troubles() {
        let told = |answer| with_damage(answer, &BTreeSet::from([2])).1;
        assert!(told((StatusCode::OK, "safe\n".into())).starts_with("not safe: data on node 2"));
        assert!(told(not_now("a lack\n")).starts_with("not safe: a lack\ndata on node 2"));
    }
}
