//! Finds a request's keyspace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use polyraft::{GroupHandle, Node, NodeId, REGISTRY_GROUP, TraceContext};
use polyraft_api::etcd_words::KEYSPACE_METADATA;
use polyraft_service::access::{Access, AccessRole};
use polyraft_service::kinds::Kinds;
use polyraft_service::listener::client_tls::CertifiedUser;
use tokio::sync::watch;
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

use super::client_urls::ClientUrls;
use super::first_root::FirstRoot;
use super::operators::Operators;
use super::port::Routing;
use super::stream_ends::StreamEnds;
use crate::auth::tokens::proof_of;
use crate::keyspace::commons::Commons;
use crate::keyspace::handle::{Caller, KeyspaceHandle};
use crate::limits::{Bounds, statuses};
use crate::messages::keyspace::Refusal;
use crate::watch::feeds::Feeds;

/// The gRPC metadata by which etcd's clients refuse answers from a member without a leader.
const REQUIRE_LEADER_METADATA: &str = "hasleader";

/// Between two checks of whether the node has left service.
const SERVICE_INTERVAL: Duration = Duration::from_secs(1);

/// Between two progress notifications to a watcher that asks for them, as in etcd.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);

/// The keyspaces that a node serves.
#[derive(Clone)]
pub struct Keyspaces {
    node: Node,
    cluster_id: u64,
    client_urls: Arc<ClientUrls>,
    routing: Routing,
    kinds: Arc<Kinds>,
    progress_interval: Duration,
    /// Size limit of each keyspace in bytes; 0 is no limit.
    pub(crate) quota: u64,
    operators: Option<Operators>,
    first_root: Option<FirstRoot>,
    /// Has the audit log.
    pub(crate) access: Access,
    feeds: Arc<Feeds>,
    stream_ends: Arc<StreamEnds>,
    pub(crate) commons: Arc<Commons>,
    stopping: watch::Sender<bool>,
    /// Whether the node was out of service at the last poll.
    is_out: watch::Sender<bool>,
}

fn urls_in(node: &Node, urls: BTreeMap<NodeId, String>) -> Arc<ClientUrls> {
    let nodes = node.config().cluster().nodes().iter().map(|peer| peer.node);
    Arc::new(ClientUrls::new(urls, nodes))
}

impl Keyspaces {
    /// Serves every group of `node`. `client_urls` says where the nodes serve clients, for member
    /// lists; nodes may be absent from it.
    pub fn new(node: Node, client_urls: BTreeMap<NodeId, String>) -> Self {
        polyraft::metric_catalogue::describe_table(crate::metric_catalogue::METRICS);
        // Exported from the start: a panel without series looks broken.
        metrics::gauge!("polyraft_watchers").increment(0.0);
        metrics::gauge!("polyraft_watchers_behind").increment(0.0);
        let client_urls = urls_in(&node, client_urls);
        let cluster_id = cluster_id(node.cluster());
        let (progress_interval, feeds) = (PROGRESS_INTERVAL, Arc::default());
        let stopping = watch::Sender::new(false);
        Self {
            commons: Commons::new(node.clone(), Bounds::DEFAULT),
            node,
            cluster_id,
            client_urls,
            routing: Routing::default(),
            kinds: Arc::default(),
            progress_interval,
            quota: 0,
            operators: None,
            first_root: None,
            access: Access::default(),
            feeds,
            stream_ends: Arc::default(),
            stopping,
            is_out: watch::Sender::new(false),
        }
    }

    /// The same, with this interval between progress notifications to watchers that ask for them. Default: 10
    /// minutes, as in etcd.
    #[must_use]
    pub fn progress_every(mut self, interval: Duration) -> Self {
        self.progress_interval = interval;
        self
    }

    /// The same, where some users mean another keyspace than `default` if they name none. Their certificates count
    /// in no other keyspace.
    #[must_use]
    pub fn by_user(mut self, keyspaces: BTreeMap<String, String>) -> Self {
        self.routing.by_user = Arc::new(keyspaces);
        self
    }

    /// The same, with `server.isolate_keyspaces` if the keyspaces that have endpoints are given.
    #[must_use]
    pub fn isolating(mut self, with_endpoints: Option<BTreeSet<String>>) -> Self {
        self.routing.isolated = with_endpoints.map(Arc::new);
        self
    }

    /// The same, with a size limit for each keyspace in bytes. Default: 0, which is no limit.
    #[must_use]
    pub fn with_quota(mut self, bytes: u64) -> Self {
        self.quota = bytes;
        self
    }

    /// The same, on a node with groups of these kinds. Only its keyspaces are served.
    #[doc(hidden)]
    #[must_use]
    pub fn among(self, kinds: Kinds) -> Self {
        Self { kinds: Arc::new(kinds), ..self }
    }

    /// The same, with other limits.
    #[must_use]
    pub fn within(self, bounds: Bounds) -> Self {
        Self { commons: Commons::new(self.node.clone(), bounds), ..self }
    }

    /// The same, with a keyspace whose users may change the cluster's nodes, and whose attempts `access` notes.
    /// Default: none may. It also notes all changes of users and roles.
    #[must_use]
    pub fn with_operators(mut self, keyspace: Option<String>, access: &Access) -> Self {
        self.operators = keyspace.map(|name| Operators::new(name.into(), access.clone()));
        self.access = access.clone();
        self
    }

    /// The same, where no keyspace is served without authentication if a root is given. Default: none.
    #[must_use]
    pub fn closed_by(self, first_root: Option<FirstRoot>) -> Self {
        Self { first_root, ..self }
    }

    /// The same, for an endpoint that serves `keyspace` alone, on every node at its URL.
    #[must_use]
    pub fn only(&self, keyspace: &str, client_urls: BTreeMap<NodeId, String>) -> Self {
        let client_urls = urls_in(&self.node, client_urls);
        let routing = Routing { only: Some(keyspace.into()), ..self.routing.clone() };
        Self { routing, client_urls, ..self.clone() }
    }

    /// Ends every stream.
    pub(crate) fn stop(&self) {
        self.stopping.send_replace(true);
    }

    /// Resolves when streams are to end.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut stopping = self.stopping.subscribe();
        async move {
            let _ = stopping.wait_for(|stop| *stop).await;
        }
    }

    /// Whether the cluster has removed this node, or it is fenced: its data gets older, and nothing will tell.
    pub(crate) fn is_out_of_service(&self) -> bool {
        self.node.is_removed() || self.node.fenced().is_some()
    }

    /// Ends streams and waits whenever the node is out of service.
    pub(crate) async fn follow_service(&self) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(SERVICE_INTERVAL).await;
            let is_out = self.is_out_of_service();
            self.is_out.send_if_modified(|was| std::mem::replace(was, is_out) != is_out);
        }
    }

    /// Resolves when clients that wait here are to go to another node: this one stops, or is out of service.
    fn service_end(&self) -> impl Future<Output = ()> + Send + 'static {
        let (stopped, mut is_out) = (self.stopped(), self.is_out.subscribe());
        async move {
            tokio::select! {
                biased;
                () = stopped => {}
                _ = is_out.wait_for(|is_out| *is_out) => {}
            }
        }
    }

    /// Resolves when a stream or a wait of `keyspace` is to end, and says why.
    pub(crate) fn stream_end(
        &self,
        keyspace: &KeyspaceHandle,
    ) -> impl Future<Output = Status> + Send + 'static {
        let (of_node, of_keyspace) = (self.service_end(), self.stream_ends.of(keyspace));
        async move {
            tokio::select! {
                biased;
                () = of_node => statuses::stopped(),
                status = of_keyspace => status,
            }
        }
    }

    /// Whether every keyspace must have authentication.
    pub(crate) fn are_closed(&self) -> bool {
        self.first_root.is_some()
    }

    pub(crate) fn is_isolating(&self) -> bool {
        self.routing.isolated.is_some()
    }

    /// The role of the request's token, if that is one of the admin interface and nodes may be changed by etcd's calls.
    pub(crate) fn admin_role<T>(&self, request: &Request<T>) -> Option<AccessRole> {
        self.operators.as_ref()?.access.role_of_token(token_in(request.metadata()))
    }

    pub(crate) fn feeds(&self) -> &Feeds {
        &self.feeds
    }

    pub(crate) fn progress_interval(&self) -> Duration {
        self.progress_interval
    }

    /// Whether every node understands leases, users and quotas.
    pub(crate) fn has_leases_and_users(&self) -> bool {
        self.node.cluster_version() >= 1
    }

    pub(crate) fn operators(&self) -> Option<&Operators> {
        self.operators.as_ref()
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) fn client_url(&self, node: NodeId) -> Option<&str> {
        self.client_urls.of(node)
    }

    /// The keyspace that a request means; what it proposes there is part of the request's trace. Refuses
    /// requests that require a leader while there is none.
    pub(crate) fn pick<'a, T>(
        &'a self,
        request: &Request<T>,
    ) -> impl Future<Output = Result<KeyspaceHandle, Status>> + use<'a, T> {
        // The future keeps nothing of the request: that of a stream cannot be shared between threads.
        self.open(self.asked(request))
    }

    /// The same for a sign-in of `user`, whatever token the request has. Says too whether the user has decided the keyspace.
    pub(crate) async fn pick_for<T>(
        &self,
        request: &Request<T>,
        user: &str,
    ) -> Result<(KeyspaceHandle, bool), Status> {
        let named = named_in(request.metadata())?;
        let is_routed = self.routing.needs_user(named) && self.routing.by_user.contains_key(user);
        let asked = self.asked_by(request, named, Some(user), Caller::default());
        Ok((self.open(asked).await?, is_routed))
    }

    /// The keyspace whose health a plain request asks for. Every port answers, also with isolation.
    pub(crate) async fn pick_for_health(
        &self,
        metadata: &MetadataMap,
    ) -> Result<KeyspaceHandle, Status> {
        let routing = Routing { isolated: None, ..self.routing.clone() };
        let name = routing.keyspace(named_in(metadata)?, [None; 2])?;
        self.open(self.asked_of(name, Caller::default())).await
    }

    /// Gives root of the keyspace `name` the password of `server.root_hash_file`.
    pub(crate) async fn reset_root(&self, name: &str) -> Result<(), Status> {
        let without = || Status::failed_precondition("this node has no server.root_hash_file");
        let root = self.first_root.as_ref().ok_or_else(without)?;
        root.reset(self.open(self.asked_of(name, Caller::default())).await?).await
    }

    /// Whether this node's stores, or its replica of the registry or of the probed keyspace, have known damage.
    pub(crate) fn is_damaged(&self, metadata: &MetadataMap) -> bool {
        let routing = Routing { isolated: None, ..self.routing.clone() };
        let name =
            named_in(metadata).ok().and_then(|named| routing.keyspace(named, [None; 2]).ok());
        let group = name.and_then(|name| self.node().group(name));
        group.is_some_and(|group| self.node().damage(group.id()).is_some())
            || self.node().damage(REGISTRY_GROUP).is_some()
            || self.node().store_damage().is_some()
    }

    fn asked<T>(&self, request: &Request<T>) -> Result<Asked, Status> {
        let (named, token) = (named_in(request.metadata())?, token_in(request.metadata()));
        if let (admin @ Some(_), Some(operators)) = (self.admin_role(request), &self.operators) {
            let named = named.or(self.routing.only.as_deref()).or(Some(&operators.keyspace));
            return self.asked_by(request, named, None, Caller { admin, ..Caller::default() });
        }
        let mut user = None;
        if self.routing.needs_user(named) && !token.is_empty() {
            // A malformed token names no user, and so no keyspace.
            user = Some(
                proof_of(token).ok_or_else(|| statuses::of_refusal(Refusal::InvalidToken))?.user,
            );
        }
        let caller = Caller { token: token.to_owned(), ..Caller::default() };
        self.asked_by(request, named, user.as_deref(), caller)
    }

    fn asked_by<T>(
        &self,
        request: &Request<T>,
        named: Option<&str>,
        signed_in: Option<&str>,
        caller: Caller,
    ) -> Result<Asked, Status> {
        let certified = request.extensions().get::<CertifiedUser>().map(|user| &*user.0);
        let name = self.routing.keyspace(named, [signed_in, certified])?;
        let user = certified.filter(|user| self.routing.counts_in(user, name));
        let caller = Caller { user: user.unwrap_or_default().to_owned(), ..caller };
        Ok(Asked {
            requires_leader: requires_leader(request.metadata()),
            trace: request.extensions().get().copied(),
            ..self.asked_of(name, caller)?
        })
    }

    fn asked_of(&self, name: &str, caller: Caller) -> Result<Asked, Status> {
        if self.is_out_of_service() {
            return Err(statuses::stopped());
        }
        if !self.kinds.is_keyspace(name) {
            return Err(no_such_keyspace(name));
        }
        let group = self.node.group(name).ok_or_else(|| name.to_owned());
        Ok(Asked { group, requires_leader: false, trace: None, caller })
    }

    async fn open(&self, asked: Result<Asked, Status>) -> Result<KeyspaceHandle, Status> {
        let Asked { group, requires_leader, trace, caller } = asked?;
        let mut group = match group {
            Ok(group) => group,
            // Boxed, which keeps the future of every request small.
            Err(name) => Box::pin(self.look_up(name)).await?,
        };
        if let Some(trace) = trace {
            group = group.with_trace(trace);
        }
        let mut keyspace = self.handle(group, caller, requires_leader);
        if requires_leader && keyspace.is_leaderless() {
            return Err(statuses::no_leader());
        }
        if let Some(root) = self.first_root.as_ref().filter(|root| !root.is_closed(&keyspace)) {
            if !self.has_leases_and_users() {
                return Err(Status::unavailable("polyraft: the cluster cannot have users yet"));
            }
            Box::pin(root.close(&self.own(keyspace.group.clone()))).await?;
        }
        keyspace.caller.needs_auth = self.first_root.is_some();
        if !keyspace.caller.token.is_empty() && self.commons.has_proofs() {
            Box::pin(keyspace.check_token()).await?;
        }
        Ok(keyspace)
    }

    /// A keyspace on behalf of this node itself.
    pub(crate) fn own(&self, group: GroupHandle) -> KeyspaceHandle {
        self.handle(group, Caller::default(), false)
    }

    fn handle(&self, group: GroupHandle, caller: Caller, requires_leader: bool) -> KeyspaceHandle {
        KeyspaceHandle {
            group,
            commons: self.commons.clone(),
            cluster_id: self.cluster_id,
            member_id: self.node.id().get(),
            requires_leader,
            caller,
            quota: if self.quota > 0 && self.has_leases_and_users() { self.quota } else { 0 },
        }
    }

    /// Asks the cluster for a keyspace that this node does not know. Clients give up on `NotFound`, and try another
    /// node on `Unavailable`.
    async fn look_up(&self, name: String) -> Result<GroupHandle, Status> {
        let is_configured = self.node.config().cluster().groups().iter().any(|g| g.name() == name);
        let why = match self.node.find_group(&name).await {
            Ok(Some(group)) => return Ok(group),
            Ok(None) if is_configured && !self.node.has_registry() => {
                "it is on other nodes, and the cluster has no registry yet".to_owned()
            }
            Ok(None) => return Err(no_such_keyspace(&name)),
            Err(error) => error.to_string(),
        };
        Err(Status::unavailable(format!(
            "polyraft: keyspace {name:?} is not known here yet: {why}"
        )))
    }
}

/// What a request says about its keyspace and its sender.
struct Asked {
    /// The keyspace, or its name if this node does not know it.
    group: Result<GroupHandle, String>,
    requires_leader: bool,
    trace: Option<TraceContext>,
    caller: Caller,
}

fn no_such_keyspace(name: &str) -> Status {
    Status::not_found(format!("polyraft: keyspace {name:?} does not exist"))
}

fn named_in(metadata: &MetadataMap) -> Result<Option<&str>, Status> {
    let name = metadata.get(KEYSPACE_METADATA).map(|value| value.to_str()).transpose();
    name.map_err(|_| {
        Status::invalid_argument(format!("polyraft: metadata {KEYSPACE_METADATA} is not text"))
    })
}

/// The token of a user, as etcd's clients and those of its gateway send it.
fn token_in(metadata: &MetadataMap) -> &str {
    let token = metadata.get("token").or_else(|| metadata.get("authorization"));
    let token = token.and_then(|token| token.to_str().ok()).unwrap_or_default();
    match token.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("Bearer") => token.trim_start(),
        _ => token,
    }
}

fn requires_leader(metadata: &MetadataMap) -> bool {
    metadata.get(REQUIRE_LEADER_METADATA).is_some_and(|value| value == "true")
}

/// FNV-1a of the cluster's name: stable, equal on all nodes, never 0 in practice.
fn cluster_id(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::tokens::sign;
    use crate::grpc::tests::api::Lone;

    /// Goal: a client that compares terms never sees an earlier one. Method: the header for an entry of a term before
    /// the one that the node is in.
    #[tokio::test]
    async fn terms_do_not_fall() {
        let node = Lone::start(1).await;
        let keyspaces = Keyspaces::new(node.instance.node().clone(), BTreeMap::new());
        let keyspace = keyspaces.pick(&Request::new(())).await.unwrap();
        while keyspace.position(false).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let term = keyspace.group().status().term.get();
        let told = |of_entry| keyspace.header_in(None, of_entry).unwrap().raft_term;
        assert_eq!((told(term - 1), told(term), told(term + 1)), (term, term, term + 1));
    }

    /// Goal: a program that knows nothing of keyspaces gets that of its user. Method: keyspaces that do not exist are
    /// named in the refusal.
    #[tokio::test]
    async fn a_user_may_have_a_keyspace() {
        let node = Lone::start(1).await;
        let by_user = [("ann".to_owned(), "a".to_owned()), ("bob".to_owned(), "b".to_owned())];
        let keyspaces = Keyspaces::new(node.instance.node().clone(), BTreeMap::new());
        let keyspaces = keyspaces.by_user(by_user.into());
        let meant = async |request: &Request<()>| match keyspaces.pick(request).await {
            Ok(keyspace) => keyspace.group().status().name.to_string(),
            Err(status) => status.message().split('"').nth(1).unwrap().to_owned(),
        };
        let mut request = Request::new(());
        assert_eq!(meant(&request).await, "default");
        request.extensions_mut().insert(CertifiedUser::new("eve".into()));
        assert_eq!(meant(&request).await, "default");
        request.extensions_mut().insert(CertifiedUser::new("ann".into()));
        assert_eq!(meant(&request).await, "a");
        let token = sign("bob", u64::MAX, b"hash", b"secret");
        request.metadata_mut().insert("token", token.parse().unwrap());
        assert_eq!(meant(&request).await, "b", "who signs in is not whom the certificate names");
        request.metadata_mut().insert(KEYSPACE_METADATA, "c".parse().unwrap());
        assert_eq!(meant(&request).await, "c");
    }

    #[test]
    fn metadata_names_the_keyspace() {
        let mut metadata = MetadataMap::new();
        assert_eq!(named_in(&metadata).unwrap(), None);
        metadata.insert(KEYSPACE_METADATA, "ks-01".parse().unwrap());
        assert_eq!(named_in(&metadata).unwrap(), Some("ks-01"));
    }

    #[test]
    fn a_token_may_follow_its_scheme() {
        for (header, token) in [
            ("abc", "abc"),
            ("Bearer abc", "abc"),
            ("bearer abc", "abc"),
            ("Basic abc", "Basic abc"),
        ] {
            let mut metadata = MetadataMap::new();
            metadata.insert("authorization", header.parse().unwrap());
            assert_eq!(token_in(&metadata), token, "{header}");
        }
    }

    #[test]
    fn cluster_ids_depend_on_the_name_alone() {
        assert_eq!(cluster_id("dev"), cluster_id("dev"));
        assert_ne!(cluster_id("dev"), cluster_id("prod"));
    }
}
