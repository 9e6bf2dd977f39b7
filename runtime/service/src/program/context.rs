//! Context: what a program's service gets of its running node.
//!
//! Promise: until the service has taken its port, the node says that it refuses clients, and why.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use polyraft::{
    MetadataError, Node, PlacementError, RegistryError, RegistryRefusal, TopicError, TopicHandle,
    TopicSpec, with_causes,
};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{sleep, timeout};

use super::settings::{Config, NoSettings};
use crate::admin::starting;
use crate::listener::client_tls::ClientTls;
use crate::listener::{DRAIN_MAX, Listener};
use crate::node_command::{BoxError, LOG_TARGET};
use crate::process::descriptors;
use crate::server::Server;

/// After the first failed attempt to get a topic. It doubles with each further one.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(250);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(4);
/// What a task gets beyond the listeners' own bound.
const DRAIN_SLACK: Duration = Duration::from_millis(500);

pub(super) type Panics = mpsc::Receiver<JoinError>;
type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What the service of a [`Program`](super::Program) gets of its running node. What it has started goes on after it is dropped.
pub struct Context<S = NoSettings> {
    node: Node,
    config: Arc<Config<S>>,
    admin_routes: Router,
    /// `None` without `server.client_listen`, or once it is taken.
    port: Option<Port>,
    tasks: mpsc::UnboundedSender<Task>,
    stopping: watch::Receiver<()>,
}

struct Port {
    socket: TcpListener,
    tls: Option<Arc<ClientTls>>,
    /// Dropped to end the answers that say "still starting".
    _refusing: JoinSet<()>,
}

impl<S: 'static> Context<S> {
    /// The receiver gets the panic of a task, if there is one.
    pub(super) fn new(
        server: &mut Server,
        config: Arc<Config<S>>,
        socket: Option<TcpListener>,
        tls: Option<Arc<ClientTls>>,
    ) -> (Self, Panics) {
        let (panicked, panics) = mpsc::channel(1);
        let ((tasks, spawned), (running, stopping)) =
            (mpsc::unbounded_channel(), watch::channel(()));
        let stopped = server.host().stopped();
        server.host().spawn(run_tasks(spawned, panicked, async move {
            stopped.await;
            drop(running);
        }));
        let port = socket.map(|socket| {
            let refusing = starting::refuse_later(&socket, "service", tls.clone());
            Port { socket, tls, _refusing: refusing }
        });
        let (node, admin_routes) = (server.node().clone(), server.admin_routes());
        let context = Self { node, config, admin_routes, port, tasks, stopping };
        context.refuse("its service is starting");
        (context, panics)
    }

    /// The node.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The node's file, with the service's own settings.
    pub fn config(&self) -> &Config<S> {
        &self.config
    }

    /// [`Node::ensure_topic`], repeated for as long as other nodes or a restore may mend its error. Each failure is logged.
    ///
    /// # Errors
    /// The program has no machine for the topic's kind, `spec` is wrong, or the topic of this name does not fit it.
    ///
    /// # Cancellation
    /// Dropping the future is safe; the topic may be created all the same.
    pub async fn topic(&self, spec: TopicSpec) -> Result<TopicHandle, BoxError> {
        let (topic, kind) = (spec.name(), spec.kind());
        if self.kinds().all(|known| known != kind) {
            let known = Vec::from_iter(self.kinds());
            return Err(
                format!("topic {topic:?} has kind {kind:?}; this program has {known:?}").into()
            );
        }
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            let error = match self.node.ensure_topic(spec.clone()).await {
                Err(error) if may_pass(&error) => with_causes(&error),
                outcome => return Ok(outcome?),
            };
            tracing::warn!(target: LOG_TARGET, topic, error, "the service waits for its topic");
            self.refuse(&format!("its service waits for topic {topic:?}: {error}"));
            sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(2 * pause);
        }
    }

    /// Serves `routes` on `server.client_listen` over HTTP/1.1 and HTTP/2, with `server.client_tls` if that is set. Returns at once.
    /// At a stop, requests in progress have 8 s to end.
    ///
    /// # Errors
    /// The file has no `server.client_listen`, or the port was taken before.
    pub fn serve(&mut self, routes: Router) -> Result<(), BoxError> {
        let Port { socket, tls, .. } = self.take_port()?;
        let listener = Listener::new(socket, "service", descriptors::for_clients()).secured(tls);
        self.spawn(listener.serve(routes, self.stopped()));
        Ok(())
    }

    /// The port of `server.client_listen`, for a server of the service's own. Run that with [`Self::spawn`].
    ///
    /// # Errors
    /// As for [`Self::serve`]. Or the file has `server.client_tls`, which this port would ignore.
    pub fn take_listener(&mut self) -> Result<TcpListener, BoxError> {
        if self.port.as_ref().is_some_and(|port| port.tls.is_some()) {
            return Err("server.client_tls is set, but this program has a server of its own, which does not use it".into());
        }
        Ok(self.take_port()?.socket)
    }

    /// The routes of the admin interface, each behind the check of its role, for a server of the service's own. That must provide
    /// axum's `ConnectInfo<SocketAddr>`. Without `server.admin_access.read_token_file`, all of its clients may read.
    pub fn admin_routes(&self) -> Router {
        self.admin_routes.clone()
    }

    /// Runs a task that a stop waits for, for 8 s after [`Self::stopped`]. A panic in it stops the node, so a task that clients
    /// depend on should panic, and not return, when it fails.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // After the stop nothing runs any more.
        let _ = self.tasks.send(Box::pin(task));
    }

    /// Resolves once the node has transferred its leaderships, and clients must be refused. The node still takes calls.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<S> {
        let mut stopping = self.stopping.clone();
        async move {
            let _closed = stopping.changed().await;
        }
    }

    fn kinds(&self) -> impl Iterator<Item = &str> {
        self.node.config().machines().map(|(kind, _)| kind).filter(|kind| !kind.is_empty())
    }

    /// Has the probes fail, if clients are expected and not served yet.
    fn refuse(&self, why: &str) {
        for kind in self.kinds().filter(|_| self.port.is_some()) {
            self.node.fitness().set_refusal(kind, Some(why));
        }
    }

    fn take_port(&mut self) -> Result<Port, BoxError> {
        let port = self.port.take();
        let port = port.ok_or("server.client_listen is not set, or its port is served already")?;
        self.kinds().for_each(|kind| self.node.fitness().set_refusal(kind, None));
        Ok(port)
    }
}

/// Whether the start of other nodes, or the end of a restore, can mend the error.
fn may_pass(error: &TopicError) -> bool {
    use PlacementError::{
        NoMajorityUp, NodesFull, TooFewDomains, TooFewNodes, TooFewNodesElsewhere, TooFewNodesIn,
        UnknownDatacenter,
    };
    match error {
        TopicError::NoPartition { .. } | TopicError::Missing { .. } => true,
        TopicError::Metadata(error) => matches!(
            error,
            MetadataError::Registry(RegistryError::Unavailable(_))
                | MetadataError::Registry(RegistryError::Refused(
                    RegistryRefusal::NotFounded
                        | RegistryRefusal::NotRegistered(_)
                        | RegistryRefusal::NotJoined(_)
                        | RegistryRefusal::OlderNode(_)
                        | RegistryRefusal::NoMachine(_)
                ))
                | MetadataError::NoMachine { .. }
                | MetadataError::StaleEpoch { .. }
                | MetadataError::Placement(
                    NoMajorityUp { .. }
                        | NodesFull { .. }
                        | TooFewDomains { .. }
                        | TooFewNodes { .. }
                        | TooFewNodesElsewhere { .. }
                        | TooFewNodesIn { .. }
                        | UnknownDatacenter { .. }
                )
        ),
        _ => false,
    }
}

/// Runs the tasks that come until `stopped`, and then waits for them.
async fn run_tasks(
    mut spawned: mpsc::UnboundedReceiver<Task>,
    panicked: mpsc::Sender<JoinError>,
    stopped: impl Future<Output = ()>,
) {
    let (mut tasks, mut stopped) = (JoinSet::new(), std::pin::pin!(stopped));
    loop {
        tokio::select! {
            Some(task) = spawned.recv() => drop(tasks.spawn(task)),
            // The first panic stops the node, and the log has the others.
            Some(ended) = tasks.join_next() => drop(ended.map_err(|panic| panicked.try_send(panic))),
            () = &mut stopped => break,
        }
    }
    let all = async { while tasks.join_next().await.is_some() {} };
    if timeout(DRAIN_MAX + DRAIN_SLACK, all).await.is_err() {
        tracing::warn!(target: LOG_TARGET, tasks = tasks.len(), "tasks of the service do not end, and are dropped");
    }
}
