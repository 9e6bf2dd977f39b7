//! Stream ends: tells the streams and waits of a keyspace when it cannot serve them any more.
//!
//! ```text
//! one task for each keyspace with streams ─polls→ removed? faulted? without a leader? ─→ its streams end, and say why
//! ```
//!
//! A lost leader ends only the streams of clients that require one, as in etcd. A node that is cut off ends all of them: the
//! keyspace may go on without it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use polyraft::{GroupHandle, GroupId, Health, Node, ReadError};
use polyraft_service::mutation::Mutation;
use prost::Message;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::keyspace::handle::KeyspaceHandle;
use crate::keyspace::redirect::knows_leader;
use crate::limits::statuses;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{Position, Query};

/// Election timeouts without a leader after which streams end that require one, as in etcd.
const LEADERLESS_ELECTIONS: u32 = 3;
/// Between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The keyspaces of a node that have streams.
#[derive(Default)]
pub(super) struct StreamEnds(Mutex<HashMap<GroupId, Arc<Causes>>>);

/// Each cause is sent at every poll that finds it, so that a later stream does not see an old one.
struct Causes {
    of_all: watch::Sender<Status>,
    /// For the streams that require a leader.
    leaderless: Arc<Notify>,
}

impl StreamEnds {
    fn all(&self) -> MutexGuard<'_, HashMap<GroupId, Arc<Causes>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resolves when a stream of `keyspace` is to end. Needs a tokio runtime.
    pub fn of(self: &Arc<Self>, keyspace: &KeyspaceHandle) -> impl Future<Output = Status> + use<> {
        let mut all = self.all();
        let causes = all.entry(keyspace.group.id()).or_insert_with(|| {
            let of_all = watch::Sender::new(statuses::stopped());
            let causes = Arc::new(Causes { of_all, leaderless: Arc::default() });
            let (node, group) = (keyspace.commons.node.clone(), keyspace.group.clone());
            tokio::spawn(self.clone().follow(node, group, causes.clone()));
            causes
        });
        let mut of_all = causes.of_all.subscribe();
        let leaderless =
            keyspace.requires_leader.then(|| causes.leaderless.clone().notified_owned());
        let leaderless = async {
            match leaderless {
                Some(notified) => notified.await,
                None => std::future::pending().await,
            }
        };
        async move {
            tokio::select! {
                biased;
                () = leaderless => return statuses::no_leader(),
                _ = of_all.changed() => {}
            }
            of_all.borrow().clone()
        }
    }

    async fn follow(self: Arc<Self>, node: Node, group: GroupHandle, causes: Arc<Causes>) {
        let election_timeout = node.config().cluster().effective_timing().election_timeout;
        let (timeout, mut led) = (LEADERLESS_ELECTIONS * election_timeout, Instant::now());
        let mut reached = Instant::now();
        while self.is_needed(group.id(), &causes) {
            sleep(POLL_INTERVAL).await;
            if !node.fitness().is_out_of_reach(group.id()) {
                reached = Instant::now();
            } else if reached.elapsed() > election_timeout
                && !Mutation::StreamsOutliveLeader.is_on()
            {
                causes.of_all.send_replace(statuses::no_connection());
                continue;
            }
            if let Some(cause) = cause_for_all(&node, &group).await {
                causes.of_all.send_replace(cause);
            } else if Arc::strong_count(&causes.leaderless) == 1
                || is_led(&node, &group, timeout).await
            {
                led = Instant::now();
            } else if led.elapsed() > timeout && !Mutation::StreamsOutliveLeader.is_on() {
                causes.leaderless.notify_waiters();
            }
        }
    }

    /// Whether the keyspace has streams. Otherwise it is forgotten.
    fn is_needed(&self, keyspace: GroupId, causes: &Causes) -> bool {
        let mut all = self.all();
        !causes.of_all.is_closed() || all.remove(&keyspace).is_none()
    }
}

async fn cause_for_all(node: &Node, group: &GroupHandle) -> Option<Status> {
    let status = group.status();
    let name = status.name;
    // Another keyspace may have got the name. `NotFound` keeps clients from resuming in that one.
    let found = node.find_group(&name).await;
    if found.is_ok_and(|found| found.is_none_or(|found| found.id() != group.id())) {
        return Some(Status::not_found(format!("polyraft: keyspace {name:?} was removed")));
    }
    if !matches!(status.health, Health::Faulted(_)) {
        return None;
    }
    // Other replicas may serve it.
    group.read_stale(position()).await.err().map(|error| statuses::of_read(&error))
}

/// Without a replica here, only a request can tell.
async fn is_led(node: &Node, group: &GroupHandle, timeout: Duration) -> bool {
    if group.is_here() {
        return knows_leader(node, group);
    }
    let answer = group.with_deadline(timeout).read(position()).await;
    !matches!(answer, Err(ReadError::TimedOut { .. }))
}

fn position() -> Vec<u8> {
    Query { kind: Some(QueryKind::Position(Position::default())), ..Query::default() }
        .encode_to_vec()
}
