//! The host: one node, and the services that run on it.
//!
//! ```text
//! group's name ─Kinds→ kind → Service ─┬ machines: before the node starts
//!                                      └ start:    listeners, admin routes and background tasks
//! ```
//!
//! Promise: a service makes the state machines of its own kind only. A replica of a kind without a service is faulted.
//! Not here: which services a server has (`polyraft-server`).

use std::collections::BTreeMap;

use axum::Router;
use metrics_exporter_prometheus::PrometheusHandle;
use polyraft::{GroupSpec, NoMachine, Node, NodeConfig, StartError, StateMachine};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::access::{Access, AccessRole};
use crate::admin::console::{Report, Reporters};
use crate::kinds::{self, KEYSPACE, Kinds, TopicRule};
use crate::otlp::Otlp;

/// Makes a group's state machine whenever a replica starts or is rebuilt.
pub type Machines = Box<dyn Fn(&GroupSpec) -> Box<dyn StateMachine> + Send + Sync>;

/// Serves the groups of one kind. Its constructor does everything that can fail, such as binding ports.
pub trait Service: Send {
    /// The kind. It is stored in the groups' names, so it has no `/` and never changes. The groups without a topic belong to the
    /// kind `""`, or else to [`KEYSPACE`].
    fn kind(&self) -> &'static str;

    /// The [version](StateMachine::machine_version) of its machines, which the node announces. Default: 0.
    fn machine_version(&self) -> u32 {
        0
    }

    /// The factory of its groups' state machines. Called once, before the node starts.
    fn machines(&self) -> Machines;

    /// What operators may do with its topics. Default: everything.
    fn topic_rule(&self) -> TopicRule {
        |_, _| Ok(())
    }

    /// The names of the topics that it creates for itself. Operators cannot give them to other topics. Default: none.
    fn reserved_topics(&self) -> &'static [&'static str] {
        &[]
    }

    /// Whether its clients can call this node. If not, `/readyz/KIND` fails. Default: they can.
    fn has_listener(&self) -> bool {
        true
    }

    /// Spawns its listeners and background tasks. The node is running.
    fn start(self: Box<Self>, host: &mut Host, otlp: Option<&Otlp>);
}

/// A running node and the tasks of its services. Dropping it aborts the tasks.
#[non_exhaustive]
pub struct Host {
    /// The runtime, with the groups of all kinds.
    pub node: Node,
    /// Gives each group's kind.
    pub kinds: Kinds,
    /// The roles and the audit log of the admin interface.
    pub access: Access,
    /// The process's metrics.
    pub metrics: PrometheusHandle,
    admin_routes: Router,
    pub(crate) reporters: Reporters,
    stopping: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

impl Host {
    /// Starts a node, and then `services` on it.
    ///
    /// # Errors
    /// The node does not start.
    ///
    /// # Panics
    /// Two services have the same kind, or a kind has a `/`.
    pub async fn start(
        config: NodeConfig,
        services: Vec<Box<dyn Service>>,
        access: Access,
        metrics: PrometheusHandle,
        otlp: Option<&Otlp>,
    ) -> Result<Self, StartError> {
        let (kinds, machines) = machines_by_kind(&services);
        let node = Node::start(announcing(config, &services), machines).await?;
        let (stopping, tasks) = (watch::Sender::new(false), JoinSet::new());
        let (admin_routes, reporters) = Default::default();
        let mut host =
            Self { node, kinds, access, metrics, admin_routes, reporters, stopping, tasks };
        for service in services {
            service.start(&mut host, otlp);
        }
        Ok(host)
    }

    /// Adds routes to the admin interface, for callers with the role `needs`. The audit log covers them. Call it from
    /// [`Service::start`]: the interface starts after the services.
    ///
    /// # Panics
    /// `routes` is empty, or one of them was added before.
    pub fn add_admin_routes(&mut self, needs: AccessRole, routes: Router) {
        let added = std::mem::take(&mut self.admin_routes);
        self.admin_routes = added.merge(self.access.guard(needs, routes));
    }

    /// Adds to what the console shows of this node. `add` runs every few seconds while a console is open on any node, and may
    /// block for a moment. Call this from [`Service::start`].
    pub fn add_to_console(&mut self, add: impl Fn(&mut Report) + Send + Sync + 'static) {
        self.reporters.push(std::sync::Arc::new(add));
    }

    /// The routes that the services have added, each behind the check of its role.
    pub fn admin_routes(&self) -> Router {
        self.admin_routes.clone()
    }

    /// Runs a task that a stop waits for. It must end within [`DRAIN_MAX`](crate::listener::DRAIN_MAX) after
    /// [`Self::stopped`].
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Runs a task that a stop cancels.
    pub fn until_stopped(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        let stopped = self.stopped();
        self.spawn(async move {
            tokio::select! {
                () = task => {}
                () = stopped => {}
            }
        });
    }

    /// Resolves when a stop begins, or the host is dropped.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stopping = self.stopping.subscribe();
        async move {
            let _ = stopping.wait_for(|stop| *stop).await;
        }
    }

    /// Stops the tasks and waits for them. The node keeps running.
    pub async fn stop_tasks(&mut self) {
        self.stopping.send_replace(true);
        while self.tasks.join_next().await.is_some() {}
    }
}

fn machines_by_kind(services: &[Box<dyn Service>]) -> (Kinds, Machines) {
    let by_kind: BTreeMap<_, _> = services.iter().map(|it| (it.kind(), it.machines())).collect();
    assert_eq!(by_kind.len(), services.len(), "two services have the same kind");
    assert!(by_kind.keys().all(|kind| !kind.contains('/')), "a kind has a slash");
    let rules = services.iter().map(|it| (it.kind(), it.topic_rule()));
    let unreachable = services.iter().filter(|it| !it.has_listener()).map(|it| it.kind());
    let kinds = Kinds::new(by_kind.keys().copied())
        .with_rules(rules)
        .without_listeners(unreachable)
        .reserving(services.iter().flat_map(|it| it.reserved_topics()).copied());
    let machine = move |group: &GroupSpec| {
        let machines = match kinds::of_topic(group.name()) {
            Some(kind) => by_kind.get(kind).ok_or_else(|| format!("kind {kind:?}")),
            None => (by_kind.get("").or(by_kind.get(KEYSPACE)))
                .ok_or_else(|| "groups without a topic".to_owned()),
        };
        match machines {
            Ok(machines) => machines(group),
            Err(what) => {
                Box::new(NoMachine::new(format!("this program has no state machine for {what}")))
            }
        }
    };
    (kinds, Box::new(machine))
}

fn announcing(mut config: NodeConfig, services: &[Box<dyn Service>]) -> NodeConfig {
    for service in services {
        let (kind, version) = (service.kind(), service.machine_version());
        config = config.with_machine(kind, version);
        if kind == KEYSPACE {
            config = config.with_machine("", version);
        }
    }
    config
}
