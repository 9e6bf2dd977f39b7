//! Context: what a program's service gets of its running node.
//!
//! Promise: while the service lacks one of its topics, or has not taken its port, the node says that it refuses clients, and why.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use axum::Router;
use polyraft::{
    MetadataError, Node, PlacementError, TopicError, TopicHandle, TopicSpec, with_causes,
};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::refusals::{Need, Refusals};
use super::settings::{Config, NoSettings};
use super::supervision::{Failure, Supervision, watch_threads};
use super::tasks::Tasks;
use crate::admin::probes::SILENCE_MAX;
use crate::admin::starting;
use crate::listener::Listener;
use crate::listener::client_tls::ClientTls;
use crate::node_command::{BoxError, LOG_TARGET};
use crate::process::descriptors;
use crate::server::Server;

/// After the first failed attempt to get a topic. It doubles with each further one.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(250);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(4);
/// Between two checks of a topic.
const TOPIC_POLL: Duration = Duration::from_secs(1);

/// What the service of a [`Program`](super::Program) gets of its running node. What it has started goes on after it is dropped.
pub struct Context<S = NoSettings> {
    node: Node,
    config: Arc<Config<S>>,
    admin_routes: Router,
    refusals: Refusals,
    /// `None` without `server.client_listen`, or once it is taken.
    port: Option<Port>,
    tasks: Tasks,
    stopping: watch::Receiver<()>,
}

/// The port for clients, until the service serves it.
pub(super) struct Port {
    socket: TcpListener,
    tls: Option<Arc<ClientTls>>,
    /// Dropped to end the answers that say "still starting".
    _refusing: JoinSet<()>,
}

impl Port {
    pub fn new(socket: TcpListener, tls: Option<Arc<ClientTls>>) -> Self {
        let refusing = starting::refuse_later(&socket, |it| listener(it, tls.clone()));
        Self { socket, tls, _refusing: refusing }
    }
}

fn listener(socket: TcpListener, tls: Option<Arc<ClientTls>>) -> Listener {
    Listener::new(socket, "service", descriptors::for_clients()).secured(tls)
}

impl<S: 'static> Context<S> {
    pub(super) fn new(
        server: &mut Server,
        (config, refusals): (Arc<Config<S>>, Refusals),
        port: Option<Port>,
        failure: Failure,
    ) -> (Self, Supervision) {
        let ((running, stopping), stopped) = (watch::channel(()), server.host().stopped());
        let (tasks, drained) = Tasks::new(failure.clone(), async move {
            stopped.await;
            drop(running);
        });
        server.host().spawn(drained);
        let (node, admin_routes) = (server.node().clone(), server.admin_routes());
        if let Some(tls) = port.as_ref().and_then(|port| port.tls.clone()) {
            let kinds = node.config().machines().map(|(kind, _)| kind.to_owned()).collect();
            server.host().until_stopped(tls.report_dates(node.clone(), kinds));
        }
        let (beats, heard) = mpsc::sync_channel(1);
        let refuse = {
            let (node, refusals) = (node.clone(), refusals.clone());
            let blocked = server.service_blocked.clone();
            move |why: Option<String>| {
                blocked.0.store(why.is_some(), Relaxed);
                refusals.set_all(&node, &Need::Thread, why);
            }
        };
        tokio::task::spawn_blocking(move || {
            watch_threads(&heard, (&Handle::current(), SILENCE_MAX), refuse)
        });
        (
            Self { node, config, admin_routes, refusals, port, tasks, stopping },
            Supervision { failure, beats },
        )
    }

    /// The node.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The node's file, with the service's own settings.
    pub fn config(&self) -> &Config<S> {
        &self.config
    }

    /// [`Node::ensure_topic`], repeated for as long as other nodes, a restore or an operator may mend its error. Each failure is logged.
    ///
    /// `/readyz/KIND` fails meanwhile, and later whenever the topic is missing or does not fit. A deleted topic is created again only at
    /// the next start of a node.
    ///
    /// # Errors
    /// The program has no machine for the topic's kind, or `spec` breaks a rule.
    ///
    /// # Cancellation
    /// Dropping the future is safe; the topic may be created all the same.
    pub async fn topic(&self, spec: TopicSpec) -> Result<TopicHandle, BoxError> {
        let (topic, kind) = (spec.name(), spec.kind());
        let known = self.node.config().machines().map(|(kind, _)| kind);
        let known = Vec::from_iter(known.filter(|kind| !kind.is_empty()));
        if !known.contains(&kind) {
            return Err(
                format!("topic {topic:?} has kind {kind:?}; this program has {known:?}").into()
            );
        }
        let refuse = {
            let (node, refusals) = (self.node.clone(), self.refusals.clone());
            let (kind, need) = (kind.to_owned(), Need::Topic(topic.to_owned()));
            move |why: Option<String>| refusals.set(&node, &kind, need.clone(), why)
        };
        let mut pause = RETRY_PAUSE_MIN;
        let handle = loop {
            let error = match self.node.ensure_topic(spec.clone()).await {
                Err(error) if !is_wrong_spec(&error) => with_causes(&error),
                outcome => break outcome?,
            };
            tracing::warn!(target: LOG_TARGET, topic, error, "the service waits for its topic");
            refuse(Some(format!("its service waits for topic {topic:?}: {error}")));
            sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(2 * pause);
        };
        refuse(None);
        self.spawn(watch_topic(self.node.clone(), handle.clone(), refuse, self.stopped()));
        Ok(handle)
    }

    /// Serves `routes` on `server.client_listen` over HTTP/1.1 and HTTP/2, with `server.client_tls` if that is set. Returns at once.
    /// At a stop, requests in progress have 8 s to end.
    ///
    /// # Errors
    /// The file has no `server.client_listen`, or the port was taken before.
    pub fn serve(&mut self, routes: Router) -> Result<(), BoxError> {
        let Port { socket, tls, .. } = self.take_port()?;
        self.spawn(listener(socket, tls).serve(routes, self.stopped()));
        Ok(())
    }

    /// Runs a server of the service's own on `server.client_listen`, as a [task](Self::spawn). Returns at once. From 5 s after
    /// the start until this call, the port answers with HTTP's 503.
    ///
    /// The server must run until [`Self::stopped`]. If it ends before, with or without an error, the node stops and the program fails.
    ///
    /// # Errors
    /// As for [`Self::serve`]. Or the file has `server.client_tls`, which this server would ignore.
    ///
    /// # Examples
    /// ```
    /// # fn run(mut context: polyraft_service::Context, routes: axum::Router) -> Result<(), polyraft_service::node_command::BoxError> {
    /// let stopped = context.stopped();
    /// context.serve_with(|port| async { axum::serve(port, routes).with_graceful_shutdown(stopped).await })
    /// # }
    /// ```
    pub fn serve_with<F, E>(
        &mut self,
        server: impl FnOnce(TcpListener) -> F,
    ) -> Result<(), BoxError>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<BoxError>,
    {
        if self.port.as_ref().is_some_and(|port| port.tls.is_some()) {
            return Err("server.client_tls is set, but this program has a server of its own, which does not use it".into());
        }
        let (server, stopping) = (server(self.take_port()?.socket), self.stopping.clone());
        self.tasks.spawn(async move {
            server.await.map_err(Into::<BoxError>::into)?;
            match stopping.has_changed() {
                Ok(_) => Err("the service's server has ended before Context::stopped".into()),
                Err(_stopped) => Ok(()),
            }
        });
        Ok(())
    }

    /// The routes of the admin interface, each behind the check of its role, for a server of the service's own. That must provide
    /// axum's `ConnectInfo<SocketAddr>`. Without `server.admin_access.read_token_file`, all of its clients may read.
    pub fn admin_routes(&self) -> Router {
        self.admin_routes.clone()
    }

    /// Runs a task that a stop waits for, for 8 s after [`Self::stopped`]. A panic in it stops the node, and the program
    /// fails. After the stop the task is dropped unpolled.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(async move {
            task.await;
            Ok(())
        });
    }

    /// Resolves once the node has transferred its leaderships, and clients must be refused. The node still takes calls.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<S> {
        let mut stopping = self.stopping.clone();
        async move {
            let _closed = stopping.changed().await;
        }
    }

    fn take_port(&mut self) -> Result<Port, BoxError> {
        let port = self.port.take();
        let port =
            port.ok_or("the service needs a port: set server.client_listen, and serve it once")?;
        self.refusals.set_all(&self.node, &Need::Server, None);
        Ok(port)
    }
}

/// Whether only another program can mend the error. A node that ended for any other could not take the operator's command that does.
fn is_wrong_spec(error: &TopicError) -> bool {
    use MetadataError::{
        BadName, DuplicatePartition, MinInSync, PartitionCount, PartitionIndex, PinnedNodes,
        Placement, TooLarge,
    };
    use PlacementError::{NoVoterToLead, Replicas, VotersInDatacenters};
    let TopicError::Metadata(error) = error else { return false };
    matches!(
        error,
        BadName { .. }
            | TooLarge { .. }
            | PartitionCount(_)
            | MinInSync { .. }
            | DuplicatePartition(_)
            | PartitionIndex { .. }
            | PinnedNodes { .. }
            | Placement(Replicas { .. } | VotersInDatacenters { .. } | NoVoterToLead { .. })
    )
}

/// Tells `refuse` whether the topic is there and fits. A single partition that is lost has signals of its own.
async fn watch_topic(
    node: Node,
    topic: TopicHandle,
    refuse: impl Fn(Option<String>),
    stopped: impl Future<Output = ()>,
) {
    let mut stopped = std::pin::pin!(stopped);
    while timeout(TOPIC_POLL, &mut stopped).await.is_err() {
        let partitions = node.metadata().topic(topic.name()).map_or(0, |it| it.partitions());
        let is_lost = |error: &TopicError| matches!(error, TopicError::NoPartition { index, .. } if *index < partitions);
        refuse(topic.partition(0).err().filter(|it| !is_lost(it)).map(|it| it.to_string()));
    }
}
