//! Balancing: every node transfers leadership to preferred leaders, and the registry's leader runs the balancer.
//!
//! It runs beside the reconciler's passes, and ends with that actor.
//! Not here: any decision ([`polyraft_core::cluster::balancer`]).

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use polyraft_core::cluster::balancer::{self, Balancer, GroupUsage, Usage};
use polyraft_core::cluster::cluster_version::WITH_TOPICS;
use polyraft_core::cluster::fence::ReplicaFence;
use polyraft_core::cluster::planner::Plan;
use polyraft_core::cluster::registry::{REGISTRY_GROUP, Registry, RegistryError};
use polyraft_core::ids::NodeId;
use polyraft_core::wire::registry_wire::RegistryBody;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::control::{registry_client, survey};
use crate::messages::group::AskLeader;
use crate::node::node_parts::NodeParts;
use crate::runtime::gauge_share::GaugeShare;

/// Between two steps.
const INTERVAL: Duration = Duration::from_millis(500);
/// Leadership transfers that a node begins in one step.
const TRANSFERS_MAX: usize = 64;
/// Longest wait for a node's usage.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Nothing is done by a view of the registry that is older.
const VIEW_AGE_MAX: Duration = Duration::from_secs(5);
/// Shortest time over which a group's load is measured.
const LOAD_WINDOW: Duration = Duration::from_secs(10);

/// What the registry's leader keeps.
struct Leading {
    balancer: Balancer,
    warnings: Vec<String>,
    /// Moves that wait, moves under way, and warnings.
    gauges: [GaugeShare; 3],
}

/// Never ends.
pub(crate) async fn run(parts: Arc<NodeParts>) {
    let (mut leading, mut preferred_at) = (None, None);
    loop {
        sleep(INTERVAL).await;
        let view = parts.registry_view();
        let is_fresh = view.age().is_some_and(|age| age < VIEW_AGE_MAX) && !parts.is_stopping();
        if let Some(registry) =
            view.confirmed().filter(|it| is_fresh && it.version() >= WITH_TOPICS)
        {
            // Once all groups here have their preferred leader, that stays so until the registry or a report changes.
            let seen = Some((registry.revision(), parts.directory.leaders.changes()));
            if preferred_at != seen && prefer_leaders(&parts, &registry).await {
                preferred_at = seen;
            }
        }
        let leads =
            parts.directory.leaders.of(REGISTRY_GROUP).is_some_and(|led| led.leader == parts.node);
        if leads && parts.cluster_version() >= WITH_TOPICS && !parts.is_stopping() {
            // Without a quorum the next step tries again.
            let _ = leading.get_or_insert_with(|| Leading::new(&parts)).step(&parts).await;
        } else {
            leading = None;
        }
    }
}

/// Begins the transfers that are due. Returns whether no group that is led here has a better leader, now or later.
async fn prefer_leaders(parts: &NodeParts, registry: &Registry) -> bool {
    let steady = (parts.clock.now(), parts.settings.balance.leader_delay);
    let leaders = &parts.directory.leaders;
    if leaders.own().iter().all(|(id, led)| balancer::better_leader(registry, *id, led).is_none()) {
        return true;
    }
    let transfers = leaders.take_steady(steady, TRANSFERS_MAX, |group, led| {
        let would_stay = |node: &NodeId| {
            let kind = registry.partition_of(group).map_or("", |(topic, _)| topic.kind());
            let voters = Vec::from_iter(led.voters());
            parts.directory.fitness.conditions().would_keep_leading(
                *node,
                (kind, &voters),
                steady.1,
            )
        };
        balancer::better_leader(registry, group, led).filter(would_stay)
    });
    for (group, to) in survey::to_fit_targets(parts, transfers, survey::Transfer::Preferred).await {
        parts
            .directory
            .tell(group, AskLeader { transfer_to: Some(to), reply: oneshot::channel().0 });
    }
    false
}

impl Leading {
    fn new(parts: &NodeParts) -> Self {
        let gauges = [
            metrics::gauge!("polyraft_balance_moves_waiting"),
            metrics::gauge!("polyraft_balance_moves_running"),
            metrics::gauge!("polyraft_balance_warnings"),
        ];
        Self {
            balancer: Balancer::new(parts.settings.balance),
            warnings: Vec::new(),
            gauges: gauges.map(GaugeShare::new),
        }
    }

    async fn step(&mut self, parts: &Arc<NodeParts>) -> Option<()> {
        let (mut registry, leaders) =
            (parts.registry_view().confirmed()?, &parts.directory.leaders);
        let live = leaders.live().into_iter().chain([parts.node]).collect();
        let dead = leaders.silent_for(parts.settings.balance.replace_after, parts.clock.now());
        if self.balancer.is_due(&registry, live, dead, parts.clock.now()) {
            let usages = usages(parts).await;
            registry = registry_client::follow(parts).await.ok()?;
            if self.balancer.on_usages(&registry, &usages, parts.clock.now()) {
                let plan = plan_on_worker(parts, registry.clone(), usages).await?;
                self.log(&plan);
                self.balancer.on_plan(&registry, plan);
            }
        } else if self.balancer.waiting() > 0 {
            drop(registry);
            registry = registry_client::follow(parts).await.ok()?;
        }
        let (commands, reasons): (Vec<_>, Vec<_>) =
            self.balancer.step(&registry, parts.clock.now()).into_iter().unzip();
        if registry.is_balancing_paused() {
            self.warnings.clear();
        }
        let counts = [self.balancer.waiting(), registry.balancing().count(), self.warnings.len()];
        self.gauges.iter_mut().zip(counts).for_each(|(gauge, count)| gauge.set(count as u64));
        drop(registry);
        if !commands.is_empty() {
            let outcomes = registry_client::propose(parts, commands).await;
            for (reason, _) in
                reasons.into_iter().zip(outcomes).filter(|(_, outcome)| outcome.is_ok())
            {
                match reason {
                    Some(reason) => metrics::counter!("polyraft_balance_moves_total", "reason" => reason.as_str()),
                    None => metrics::counter!("polyraft_balance_moves_abandoned_total"),
                }
                .increment(1);
            }
        }
        Some(())
    }

    fn log(&mut self, plan: &Plan) {
        if let Some(first) = plan.moves.first() {
            tracing::info!(
                moves = plan.moves.len(),
                reason = first.reason.as_str(),
                "balancing begins"
            );
        }
        for warning in plan.warnings.iter().filter(|it| !self.warnings.contains(it)) {
            tracing::warn!(warning, "the cluster cannot be fully balanced");
        }
        self.warnings.clone_from(&plan.warnings);
    }
}

/// What the balancer would do now, paused or not. Nothing in a cluster without a registry.
///
/// # Errors
/// The registry does not answer, or the cluster is too old.
pub async fn plan(parts: &Arc<NodeParts>) -> Result<Plan, RegistryError> {
    let Some(registry) = registry_client::confirmed(parts).await? else {
        return Ok(Plan::default());
    };
    if registry.version() < WITH_TOPICS {
        return Err(polyraft_core::cluster::registry::Refusal::OlderCluster.into());
    }
    let plan = plan_on_worker(parts, registry, usages(parts).await).await;
    plan.ok_or_else(|| RegistryError::Unavailable("this node is stopping".into()))
}

async fn plan_on_worker(
    parts: &NodeParts,
    registry: Arc<Registry>,
    usages: BTreeMap<NodeId, Usage>,
) -> Option<Plan> {
    let ((done, planned), measure) = (oneshot::channel(), parts.settings.balance.by);
    parts.workers.run(Box::new(move || {
        // An Err means that the caller has stopped waiting.
        let _ = done.send(balancer::plan(&registry, &usages, measure));
    }));
    planned.await.ok()
}

/// Of the nodes that answer.
pub(super) async fn usages(parts: &Arc<NodeParts>) -> BTreeMap<NodeId, Usage> {
    let mut asked = JoinSet::new();
    for peer in parts.directory.leaders.live() {
        let parts = parts.clone();
        asked.spawn(async move {
            match registry_client::call(&parts, peer, RegistryBody::Measure, ANSWER_MAX).await? {
                RegistryBody::Usage(usage) => {
                    Some((peer, Usage { is_impaired: parts.should_get_no_quorum(peer), ..usage }))
                }
                _ => None,
            }
        });
    }
    let own = (parts.node, usage(parts));
    asked.join_all().await.into_iter().flatten().chain([own]).collect()
}

/// This node's.
pub(crate) fn usage(parts: &NodeParts) -> Usage {
    let (now, handle, mut led) = (parts.clock.now(), &parts.slots.cluster, BTreeMap::new());
    let mut loads = handle.loads.lock().unwrap_or_else(PoisonError::into_inner);
    let mut before = std::mem::take(&mut *loads);
    // Followers are measured too, so that a new leader knows its load.
    for (group, cell) in parts.directory.groups() {
        let (mut at, mut busy, mut load) =
            before.remove(&group).unwrap_or((now, cell.busy_time(), 0));
        if now.since(at) >= LOAD_WINDOW {
            load = (cell.busy_time().saturating_sub(busy).as_nanos() / now.since(at).as_millis())
                as u64;
            (at, busy) = (now, cell.busy_time());
        }
        loads.insert(group, (at, busy, load));
        if cell.with_status(|status| status.leader == Some(parts.node) && !status.health.is_out()) {
            led.insert(
                group,
                GroupUsage {
                    bytes: cell.state_bytes(),
                    load,
                    is_fixed: !parts.directory.has_snapshots(&cell),
                },
            );
        }
        let fence = parts.fencing.of_replica(group, cell.with_status(|status| status.replica));
        if fence == Some(ReplicaFence::Differs) {
            // A move would delete this replica, and it may be the only right one.
            led.insert(group, GroupUsage { is_fixed: true, ..GroupUsage::default() });
        }
    }
    Usage {
        is_impaired: parts.should_get_no_quorum(parts.node),
        disk: parts.disk_usage(),
        dead: parts.directory.leaders.silent_for(parts.settings.balance.replace_after, now),
        led,
        receiving: parts.incoming_snapshots().into_iter().map(|it| (it.group, it.bytes)).collect(),
    }
}
