//! What lives longer than a request: watches, leases, locks, signed-in users, on one node and its client port.

use std::time::{Duration, Instant};

use polyraft_api::admin_client::{Authorized, send};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use super::api::Lone;
use crate::messages::etcdserverpb::auth_client::AuthClient;
use crate::messages::etcdserverpb::kv_client::KvClient;
use crate::messages::etcdserverpb::lease_client::LeaseClient;
use crate::messages::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::messages::etcdserverpb::watch_client::WatchClient;
use crate::messages::etcdserverpb::watch_create_request::FilterType;
use crate::messages::etcdserverpb::watch_request::RequestUnion;
use crate::messages::etcdserverpb::*;
use crate::messages::v3electionpb::election_client::ElectionClient;
use crate::messages::v3electionpb::{
    CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest,
};
use crate::messages::v3lockpb::lock_client::LockClient;
use crate::messages::v3lockpb::{LockRequest, UnlockRequest};
use crate::wire::received::Received;

pub(super) const DEADLINE: Duration = Duration::from_secs(30);

/// A client's stream of watchers.
pub(super) struct Watching {
    requests: mpsc::Sender<WatchRequest>,
    pub responses: Streaming<WatchResponse>,
}

impl Watching {
    async fn start(channel: Channel) -> Self {
        Self::start_with(channel, Request::new).await
    }

    pub async fn start_with(
        channel: Channel,
        request: impl FnOnce(Received<WatchRequest>) -> Request<Received<WatchRequest>>,
    ) -> Self {
        let (requests, asked) = mpsc::channel(8);
        let responses = WatchClient::new(channel).watch(request(Received(asked))).await.unwrap();
        Self { requests, responses: responses.into_inner() }
    }

    pub async fn ask(&self, request: RequestUnion) {
        self.requests.send(WatchRequest { request_union: Some(request) }).await.unwrap();
    }

    pub async fn next(&mut self) -> WatchResponse {
        let next = timeout(DEADLINE, self.responses.message()).await.expect("a response");
        next.unwrap().expect("the stream goes on")
    }

    /// The keys and revisions of the next events.
    pub async fn events(&mut self) -> String {
        let response = self.next().await;
        let events = response.events.iter().filter_map(|event| event.kv.as_ref());
        let shown = events.map(|kv| format!("{}@{}", kv.key.escape_ascii(), kv.mod_revision));
        format!("{}: {}", response.watch_id, shown.collect::<Vec<_>>().join(" "))
    }
}

pub(super) fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: "x".into(), ..PutRequest::default() }
}

pub(super) fn watch(
    key: &'static str,
    range_end: &'static str,
    start_revision: i64,
) -> WatchCreateRequest {
    let (key, range_end) = (key.into(), range_end.into());
    WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() }
}

/// Waits until the keyspace takes writes; returns its client.
pub(super) async fn serving(node: &Lone) -> KvClient<Channel> {
    let mut kv = KvClient::new(node.channel().await);
    let until = Instant::now() + DEADLINE;
    while let Err(status) = kv.put(put("first")).await {
        assert!(Instant::now() < until, "{status}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    kv
}

/// Goal: events come once, in order, to who wants them. Method: watchers of the past, the present and the future
/// on one stream.
#[tokio::test]
async fn watchers_get_what_they_asked_for() {
    let node = Lone::start(1).await;
    let mut kv = serving(&node).await;
    for key in ["a", "b", "c"] {
        kv.put(put(key)).await.unwrap();
    }
    let mut stream = Watching::start(node.channel().await).await;
    stream.ask(RequestUnion::CreateRequest(watch("a", "c", 1))).await;
    let created = stream.next().await;
    assert_eq!((created.created, created.watch_id), (true, 0));
    assert_eq!(stream.events().await, "0: a@3 b@4");
    let no_puts = WatchCreateRequest {
        filters: vec![FilterType::Noput.into()],
        watch_id: 7,
        ..watch("a", "z", 0)
    };
    stream.ask(RequestUnion::CreateRequest(no_puts)).await;
    assert_eq!(stream.next().await.watch_id, 7);
    kv.put(put("b")).await.unwrap();
    assert_eq!(stream.events().await, "0: b@6");
    let delete = DeleteRangeRequest { key: "c".into(), ..DeleteRangeRequest::default() };
    kv.delete_range(delete).await.unwrap();
    assert_eq!(stream.events().await, "7: c@7");
    stream.ask(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    let progress = stream.next().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 7));
    stream.ask(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 })).await;
    assert!(stream.next().await.canceled);
    kv.compact(CompactionRequest { revision: 5, physical: false }).await.unwrap();
    stream.ask(RequestUnion::CreateRequest(watch("a", "", 2))).await;
    assert!(stream.next().await.created);
    let compacted = stream.next().await;
    assert_eq!((compacted.canceled, compacted.compact_revision), (true, 5));
    stream.ask(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    assert_eq!(stream.next().await.watch_id, -1, "a watcher that was cancelled holds nothing up");
    stream.ask(RequestUnion::CreateRequest(watch("b", "a", 0))).await;
    let refused = stream.next().await;
    assert_eq!((refused.created, refused.canceled, refused.watch_id), (true, true, -1));
    let stopped = async {
        let last = stream.responses.message().await.unwrap_err();
        assert_eq!(last.code(), Code::Unavailable);
    };
    let stopped = async { tokio::join!(stopped, node.instance.stop()) };
    timeout(DEADLINE, stopped).await.expect("a watch does not delay the stop");
}

/// Goal: a watcher gets what was there before from its first event on. Method: it joins while the feed waits for a
/// further event on behalf of one that does not want it.
#[tokio::test]
async fn a_watcher_that_joins_others_gets_previous_values_at_once() {
    let node = Lone::start(1).await;
    let mut kv = serving(&node).await;
    let mut stream = Watching::start(node.channel().await).await;
    stream.ask(RequestUnion::CreateRequest(watch("a", "", 0))).await;
    assert!(stream.next().await.created);
    kv.put(put("a")).await.unwrap();
    assert_eq!(stream.events().await, "0: a@3");
    let joins = WatchCreateRequest { prev_kv: true, ..watch("first", "", 0) };
    stream.ask(RequestUnion::CreateRequest(joins)).await;
    assert!(stream.next().await.created);
    for before in [2, 4] {
        kv.put(put("first")).await.unwrap();
        let event = stream.next().await.events.remove(0);
        assert_eq!(event.prev_kv.map(|kv| kv.mod_revision), Some(before));
    }
}

/// Goal: watchers that fall behind miss nothing and get nothing twice. Method: a client that reads only after more was put
/// than its queue and its connection hold.
#[tokio::test]
async fn watchers_of_a_slow_client_catch_up() {
    let node = Lone::start(1).await;
    let mut kv = serving(&node).await;
    let mut stream = Watching::start(node.channel().await).await;
    for range_end in ["", "b"] {
        stream.ask(RequestUnion::CreateRequest(watch("a", range_end, 0))).await;
        assert!(stream.next().await.created);
    }
    let mut written = Vec::new();
    for _ in 0..200 {
        let answer = kv.put(PutRequest { value: vec![0; 16 << 10].into(), ..put("a") }).await;
        written.push(answer.unwrap().into_inner().header.unwrap().revision);
    }
    let mut seen = [Vec::new(), Vec::new()];
    while seen.iter().any(|seen| seen.last() != written.last()) {
        let WatchResponse { watch_id, events, .. } = stream.next().await;
        let revisions = events.into_iter().map(|event| event.kv.unwrap().mod_revision);
        seen[watch_id as usize].extend(revisions);
    }
    assert_eq!(seen, [written.clone(), written]);
}

/// Goal: clients that require a leader go on at another node. Method: streams on a node whose only peer stops.
#[tokio::test]
async fn streams_that_require_a_leader_end_without_one() {
    let [node, other] = Lone::pair().await;
    serving(&node).await.put(put("e/leader")).await.unwrap();
    fn led<T>(message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        request
    }
    let ((_watches, watched), (_kept, kept)) = (mpsc::channel(1), mpsc::channel(1));
    let watches = WatchClient::new(node.channel().await).watch(led(Received(watched))).await;
    let mut leases = LeaseClient::new(node.channel().await);
    let kept = leases.lease_keep_alive(led(Received(kept))).await;
    let mut elections = ElectionClient::new(node.channel().await);
    let leaders = elections.observe(led(LeaderRequest { name: "e".into() })).await;
    let mut leaders = leaders.unwrap().into_inner();
    assert!(leaders.message().await.unwrap().is_some());
    other.instance.stop().await;
    let ended = async {
        [
            watches.unwrap().into_inner().message().await.unwrap_err(),
            kept.unwrap().into_inner().message().await.unwrap_err(),
            leaders.message().await.unwrap_err(),
        ]
    };
    for status in timeout(DEADLINE, ended).await.expect("they end") {
        assert_eq!(status.message(), "etcdserver: no leader");
    }
}

/// Goal: a lease ends with its keys, but not while somebody keeps it alive. Method: two of the shortest leases.
#[tokio::test]
async fn leases_end_when_nobody_keeps_them_alive() {
    let node = Lone::start(1).await;
    let mut kv = serving(&node).await;
    let mut leases = LeaseClient::new(node.channel().await);
    let (mut granted, mut began) = (Vec::new(), Instant::now());
    for key in ["kept", "left"] {
        began = Instant::now();
        let lease = leases.lease_grant(LeaseGrantRequest { ttl: 1, id: 0 }).await.unwrap();
        let lease = lease.into_inner().id;
        kv.put(PutRequest { lease, ..put(key) }).await.unwrap();
        granted.push(lease);
    }
    let exists = |key: &'static str| RangeRequest { key: key.into(), ..RangeRequest::default() };
    while kv.range(exists("left")).await.unwrap().into_inner().count > 0 {
        assert!(began.elapsed() < DEADLINE, "it never ends");
        let (requests, asked) = mpsc::channel(1);
        requests.send(LeaseKeepAliveRequest { id: granted[0] }).await.unwrap();
        drop(requests);
        let mut answers = leases.lease_keep_alive(Received(asked)).await.unwrap().into_inner();
        assert_eq!(answers.message().await.unwrap().unwrap().ttl, 2);
        assert!(answers.message().await.unwrap().is_none(), "one answer for one request");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(began.elapsed() > Duration::from_millis(1_900), "{:?}", began.elapsed());
    assert_eq!(kv.range(exists("kept")).await.unwrap().into_inner().count, 1);
    let asked = LeaseTimeToLiveRequest { id: granted[1], keys: true };
    assert_eq!(leases.lease_time_to_live(asked).await.unwrap().into_inner().ttl, -1);
}

#[tokio::test]
async fn a_lock_goes_to_the_next_who_waits() {
    let node = Lone::start(1).await;
    serving(&node).await;
    let mut locks = LockClient::new(node.channel().await);
    let ask = || LockRequest { name: "l".into(), lease: 0 };
    let first = locks.lock(ask()).await.unwrap().into_inner().key;
    let mut other = locks.clone();
    let mut second = tokio::spawn(async move { other.lock(ask()).await });
    let early = timeout(Duration::from_millis(200), &mut second).await;
    assert!(early.is_err(), "the first one holds it");
    locks.unlock(UnlockRequest { key: first.clone() }).await.unwrap();
    let second = timeout(DEADLINE, second).await.expect("its turn").unwrap().unwrap();
    assert_ne!(second.into_inner().key, first);
}

/// Goal: nobody waits for a client that has gone. Method: one that waits for a lock, and one that waits to be
/// elected, give up; once the first has gone, those behind them come at once, long before a lease ends.
#[tokio::test]
async fn a_client_that_gives_up_waiting_leaves_the_queue() {
    let node = Lone::start(1).await;
    serving(&node).await;
    let (mut locks, mut elections) =
        (LockClient::new(node.channel().await), ElectionClient::new(node.channel().await));
    let lock = || LockRequest { name: "l".into(), lease: 0 };
    let campaign = || CampaignRequest { name: "e".into(), ..CampaignRequest::default() };
    let key = locks.lock(lock()).await.unwrap().into_inner().key;
    let leader = elections.campaign(campaign()).await.unwrap().into_inner().leader;
    let soon = Duration::from_millis(300);
    assert!(timeout(soon, locks.lock(lock())).await.is_err(), "the first one holds it");
    assert!(timeout(soon, elections.campaign(campaign())).await.is_err(), "the first one leads");
    locks.unlock(UnlockRequest { key }).await.unwrap();
    elections.resign(ResignRequest { leader }).await.unwrap();
    timeout(DEADLINE, locks.lock(lock())).await.expect("nobody holds it").unwrap();
    timeout(DEADLINE, elections.campaign(campaign())).await.expect("nobody leads").unwrap();
}

/// Goal: passwords and tokens open what roles allow, over gRPC and as JSON.
#[tokio::test]
async fn users_sign_in() {
    let node = Lone::start(1).await;
    let mut kv = serving(&node).await;
    let mut auth = AuthClient::new(node.channel().await);
    let (name, password) = ("root".to_owned(), "secret".to_owned());
    let add =
        AuthUserAddRequest { name: name.clone(), password: password.clone(), ..Default::default() };
    auth.user_add(add).await.unwrap();
    let grant = AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() };
    auth.user_grant_role(grant).await.unwrap();
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    let refused = |status: Status| (status.code(), status.message().to_owned());
    let (code, _) = refused(kv.put(put("a")).await.unwrap_err());
    assert_eq!(code, Code::InvalidArgument);
    let mut maintenance = MaintenanceClient::new(node.channel().await);
    let (_, message) = refused(maintenance.defragment(DefragmentRequest {}).await.unwrap_err());
    assert_eq!(message, "etcdserver: user name is empty");
    let wrong = AuthenticateRequest { name: name.clone(), password: "guess".into() };
    let (_, message) = refused(auth.authenticate(wrong).await.unwrap_err());
    assert!(message.contains("invalid user ID or password"), "{message}");
    let right = AuthenticateRequest { name, password };
    let token = auth.authenticate(right).await.unwrap().into_inner().token;
    let mut request = Request::new(put("a"));
    request.metadata_mut().insert("token", token.parse().unwrap());
    kv.put(request).await.unwrap();
    let (address, path) = (node.instance.client_address().to_string(), "/v3/kv/range");
    let asked = Authorized { method: "POST", path, token: &token, body: r#"{"key":"YQ=="}"# };
    // The header says Bearer, as HTTP has it.
    let answer = send(&address, asked).await.unwrap();
    assert!(String::from_utf8_lossy(&answer).contains(r#""value":"eA==""#), "{answer:?}");
}

/// Goal: a client that hangs loses its locks, also while it waits for another one, and that wait ends.
#[tokio::test]
async fn a_wait_for_a_lock_does_not_keep_the_lease_alive() {
    let node = Lone::start(1).await;
    serving(&node).await;
    let mut locks = LockClient::new(node.channel().await);
    locks.lock(LockRequest { name: "l".into(), lease: 0 }).await.unwrap();
    let mut leases = LeaseClient::new(node.channel().await);
    leases.lease_grant(LeaseGrantRequest { ttl: 4, id: 7 }).await.unwrap();
    let wait = locks.lock(LockRequest { name: "l".into(), lease: 7 });
    let ended = timeout(DEADLINE, wait).await.expect("the lease ends").unwrap_err();
    assert_eq!(ended.message(), "mutex: session is expired");
}

/// Method: the observer reads only after two leaders have proclaimed more than its queue holds.
#[tokio::test]
async fn an_observer_gets_every_proclamation_of_every_leader() {
    let node = Lone::start(1).await;
    let mut kv = serving(&node).await;
    let mut elections = ElectionClient::new(node.channel().await);
    let campaign =
        |value: String| CampaignRequest { name: "e".into(), lease: 0, value: value.into() };
    let mut leader = elections.campaign(campaign("0".into())).await.unwrap().into_inner().leader;
    let observed = elections.observe(LeaderRequest { name: "e".into() }).await;
    let mut observed = observed.unwrap().into_inner();
    let mut next = async || timeout(DEADLINE, observed.message()).await.unwrap().unwrap().unwrap();
    assert_eq!(next().await.kv.unwrap().value, "0");
    for number in 1..100 {
        let value = number.to_string();
        if number == 50 {
            let waits = PutRequest { value: value.into(), ..put("e/next") };
            let rev = kv.put(waits).await.unwrap().into_inner().header.unwrap().revision;
            let next = crate::messages::v3electionpb::LeaderKey {
                key: "e/next".into(),
                rev,
                ..Default::default()
            };
            elections.resign(ResignRequest { leader: leader.replace(next) }).await.unwrap();
        } else {
            let proclaim = ProclaimRequest { leader: leader.clone(), value: value.into() };
            elections.proclaim(proclaim).await.unwrap();
        }
    }
    for number in 1..100 {
        assert_eq!(next().await.kv.unwrap().value, number.to_string());
    }
}

/// Method: each request for progress is followed by one that is answered, whose answer must come next.
#[tokio::test]
async fn progress_is_not_sent_without_watchers_or_before_their_start() {
    let node = Lone::start(1).await;
    serving(&node).await;
    let mut stream = Watching::start(node.channel().await).await;
    for (start, is_refused) in [(100, false), (-1, true)] {
        stream.ask(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
        stream.ask(RequestUnion::CreateRequest(watch("a", "", start))).await;
        let answer = stream.next().await;
        assert_eq!((answer.created, answer.canceled), (true, is_refused), "{answer:?}");
    }
}

/// Goal: no stream waits for a keyspace that is gone, even if another one has its name by now.
#[tokio::test]
async fn streams_and_waits_end_when_their_keyspace_is_removed() {
    let node = Lone::start(1).await;
    let mut kv = serving(&node).await;
    kv.put(put("e/leader")).await.unwrap();
    let mut watches = Watching::start(node.channel().await).await;
    let (_kept, kept) = mpsc::channel(1);
    let kept = LeaseClient::new(node.channel().await).lease_keep_alive(Received(kept)).await;
    let mut locks = LockClient::new(node.channel().await);
    let waits =
        tokio::spawn(async move { locks.lock(LockRequest { name: "e".into(), lease: 0 }).await });
    watches.ask(RequestUnion::CreateRequest(watch("e/0", "e/g", 1))).await;
    while watches.next().await.events.is_empty() {}
    let ended = async {
        // The registry is bootstrapped for this, and learns of the configured keyspace a moment later.
        while node.instance.node().remove_group(polyraft::GroupId::new(1)).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert!(waits.await.unwrap().is_err());
        [
            watches.responses.message().await.unwrap_err(),
            kept.unwrap().into_inner().message().await.unwrap_err(),
        ]
    };
    for status in timeout(DEADLINE, ended).await.expect("they end") {
        assert_eq!(
            (status.code(), status.message()),
            (Code::NotFound, "polyraft: keyspace \"default\" was removed")
        );
    }
}

#[tokio::test]
async fn a_stream_that_requires_a_leader_ends_on_a_node_without_a_replica_too() {
    let [node, other] = Lone::pair().await;
    serving(&node).await;
    let runtime = node.instance.node();
    let placed = async {
        while runtime.add_group("far", [other.instance.node().id()]).await.is_err() {}
        while runtime.group("far").is_none() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, placed).await.expect("it is created");
    let (_watches, watched) = mpsc::channel(1);
    let mut request = Request::new(Received(watched));
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request.metadata_mut().insert("polyraft-keyspace", "far".parse().unwrap());
    let mut responses =
        WatchClient::new(node.channel().await).watch(request).await.unwrap().into_inner();
    other.instance.stop().await;
    let ended = timeout(DEADLINE, responses.message()).await.expect("it ends").unwrap_err();
    // The node counts as cut off only if it has exchanged heartbeats before.
    let causes = ["etcdserver: no leader", "there is no connection available"];
    assert!(causes.contains(&ended.message()), "{ended}");
}
