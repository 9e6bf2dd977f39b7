//! Queue: candidates for a lock or an election, served in the order in which they came.
//!
//! ```text
//! name/lease ─created at 5─  holds it
//! name/lease ─created at 7─  waits until the key before it is gone
//! ```
//!
//! Keys and their order are those of etcd's own clients (`concurrency`), so that both queue together.
//!
//! Promise: only its client keeps a lease alive that a call names. A call that fails, or whose client has gone, leaves no place
//! behind that would be held for nobody.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use polyraft::Health;
use tokio::runtime::Handle;
use tonic::{Code, Status};

use super::kv::txn;
use super::lease::{grant, keep_alive};
use crate::keyspace::handle::KeyspaceHandle;
use crate::limits::statuses;
use crate::messages::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::messages::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::messages::etcdserverpb::request_op::Request as Op;
use crate::messages::etcdserverpb::response_op::Response as Done;
use crate::messages::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse,
};
use crate::messages::mvccpb::KeyValue;
use crate::messages::mvccpb::event::EventType;
use crate::routing::keyspaces::Keyspaces;
use crate::watch::interest::{Interest, end_of_prefix};
use crate::watch::notice::Notice;
use crate::watch::outbox::outbox;

/// Seconds of the lease of a candidate that names none, as in etcd.
const LEASE_SECONDS: i64 = 60;
/// Notices that wait while a key is watched.
const QUEUE_MAX: usize = 4;

/// Attempts to give up a place, and the time between two of them. After the last one the place ends with its lease.
/// None is made while the node is cut off, when it takes no new places either.
const GIVE_UP_TRIES: usize = 300;
const GIVE_UP_AGAIN: Duration = Duration::from_secs(1);

/// A place in a queue. Given up when this is dropped, unless it is kept.
pub(super) struct Place {
    /// Exists as long as the place is held.
    pub key: Bytes,
    /// At which the key was created.
    pub revision: i64,
    pub lease: i64,
    /// At which the key was written for this call. A later call for the same lease writes it again, and has the
    /// place from then on.
    written: i64,
    /// False as long as an earlier call may hold the place already.
    is_given_up: bool,
    keyspace: KeyspaceHandle,
}

impl Place {
    /// Leaves the place to its lease, and returns its key.
    pub fn keep(mut self) -> Bytes {
        self.is_given_up = false;
        self.key.clone()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let Ok(runtime) = Handle::try_current() else { return };
        if !self.is_given_up {
            return;
        }
        let delete = DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() };
        let request = TxnRequest {
            compare: vec![written_at(&self.key, self.written)],
            success: vec![op(Op::RequestDeleteRange(delete))],
            failure: Vec::new(),
        };
        let keyspace = self.keyspace.clone();
        runtime.spawn(async move {
            for _ in 0..GIVE_UP_TRIES {
                match txn(&keyspace, request.clone()).await {
                    Err(status) if status.code() == Code::Unavailable => {}
                    _ => return,
                }
                tokio::time::sleep(GIVE_UP_AGAIN).await;
                while keyspace.is_cut_off() && keyspace.group().status().health != Health::Stopped {
                    tokio::time::sleep(GIVE_UP_AGAIN).await;
                }
            }
        });
    }
}

/// A request operation.
pub(super) fn op(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Holds if `key` was created at `revision`; 0: if there is none.
pub(super) fn created_at(key: &Bytes, revision: i64) -> Compare {
    is_equal(key, CompareTarget::Create, TargetUnion::CreateRevision(revision))
}

/// Holds if `key` was written last at `revision`.
fn written_at(key: &Bytes, revision: i64) -> Compare {
    is_equal(key, CompareTarget::Mod, TargetUnion::ModRevision(revision))
}

fn is_equal(key: &Bytes, target: CompareTarget, to: TargetUnion) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.clone(),
        target_union: Some(to),
        ..Compare::default()
    }
}

/// The first of the queue `name`: who holds it.
pub(super) fn first_of(name: &[u8]) -> RangeRequest {
    let prefix = prefix_of(name);
    RangeRequest {
        range_end: end_of_prefix(&prefix),
        key: prefix.into(),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// What the keys of a queue begin with.
pub(super) fn prefix_of(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// The lease of a candidate has ended, as etcd says it.
fn lease_ended() -> Status {
    Status::unknown("etcdserver: requested lease not found")
}

/// Queues up with `value`, or finds the place that the lease has already, and waits for its turn. Returns the place, and the
/// header of the read that found it first.
pub(super) async fn take_turn(
    keyspaces: &Keyspaces,
    keyspace: &KeyspaceHandle,
    (name, lease): (&[u8], i64),
    value: Bytes,
) -> Result<(Place, Option<ResponseHeader>), Status> {
    let (_turn, is_own) = (keyspace.stream_turn()?, lease == 0);
    let lease = match lease {
        0 => {
            let request = LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
            grant(keyspaces, keyspace, request).await?.id
        }
        lease => lease,
    };
    let key = [&prefix_of(name)[..], format!("{lease:x}").as_bytes()].concat().into();
    // As a task, so that a place that is taken after the client has gone is given up, too.
    let queued = tokio::spawn(queue_up(keyspace.clone(), key, lease, value)).await;
    let mut place = queued.map_err(|_| Status::internal("polyraft: no answer"))??;
    let header = tokio::select! {
        biased;
        header = wait_for_turn(keyspaces, keyspace, name, &mut place) => header,
        // The client does not know this lease yet.
        Err(status) = keep_renewing(keyspace, lease), if is_own => Err(status),
        status = keyspaces.stream_end(keyspace) => Err(status),
    };
    // A repeated call without a lease would queue behind itself.
    Ok((place, header.map_err(statuses::after_effect)?))
}

/// Returns only if the lease has ended.
async fn keep_renewing(keyspace: &KeyspaceHandle, lease: i64) -> Result<Infallible, Status> {
    loop {
        tokio::time::sleep(Duration::from_secs(LEASE_SECONDS.unsigned_abs() / 3)).await;
        if keep_alive(keyspace, lease).await?.ttl <= 0 {
            return Err(lease_ended());
        }
    }
}

async fn queue_up(
    keyspace: KeyspaceHandle,
    key: Bytes,
    lease: i64,
    value: Bytes,
) -> Result<Place, Status> {
    let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
    let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let request = TxnRequest {
        compare: vec![created_at(&key, 0)],
        success: vec![op(Op::RequestPut(put.clone()))],
        failure: vec![op(Op::RequestRange(get)), op(Op::RequestPut(put))],
    };
    let response = txn(&keyspace, request).await.map_err(|status| match status.code() {
        Code::NotFound => lease_ended(),
        _ => status,
    })?;
    let (written, earlier) = (response.header.map_or(0, |h| h.revision), pair_in(response));
    let is_given_up = earlier.is_none();
    let revision = earlier.map_or(written, |kv| kv.create_revision);
    Ok(Place { key, revision, lease, written, is_given_up, keyspace })
}

/// Waits until everybody before `place` has gone. Fails once the place itself has.
async fn wait_for_turn(
    keyspaces: &Keyspaces,
    keyspace: &KeyspaceHandle,
    name: &[u8],
    place: &mut Place,
) -> Result<Option<ResponseHeader>, Status> {
    let before = RangeRequest {
        max_create_revision: place.revision - 1,
        sort_order: SortOrder::Descend.into(),
        keys_only: true,
        ..first_of(name)
    };
    let request = TxnRequest {
        compare: vec![created_at(&place.key, place.revision)],
        success: vec![op(Op::RequestRange(before))],
        failure: Vec::new(),
    };
    loop {
        let response = txn(keyspace, request.clone()).await?;
        if !response.succeeded {
            return Err(Status::unknown("mutex: session is expired"));
        }
        let header = response.header;
        let Some(before) = pair_in(response) else { return Ok(header) };
        place.is_given_up = true;
        let now = header.map_or(0, |header| header.revision);
        wait_until_deleted(keyspaces, keyspace, [before.key, place.key.clone()], now).await?;
    }
}

/// The pair that a transaction's range has found.
fn pair_in(response: TxnResponse) -> Option<KeyValue> {
    response.responses.into_iter().find_map(|done| match done.response {
        Some(Done::ResponseRange(mut found)) => found.kvs.pop(),
        _ => None,
    })
}

/// Returns once one of `keys`, which existed at revision `now`, was deleted.
async fn wait_until_deleted(
    keyspaces: &Keyspaces,
    keyspace: &KeyspaceHandle,
    keys: [Bytes; 2],
    now: i64,
) -> Result<(), Status> {
    let ((to, mut notices), feed) = (outbox(QUEUE_MAX), keyspaces.feeds().of(keyspace));
    let here = keyspace.position(true).await?.revision;
    let _watching =
        keys.map(|key| feed.watch(0, Interest::in_key(key), (now + 1, here), to.clone()));
    while let Some(notice) = notices.recv().await {
        match notice {
            Notice::Events { events, .. }
                if events.iter().all(|event| event.r#type() != EventType::Delete) => {}
            // Deleted, or nobody can tell: the caller looks again.
            _ => return Ok(()),
        }
    }
    Ok(())
}
