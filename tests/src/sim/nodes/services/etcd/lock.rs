//! A client with a session: it keeps a lease alive, and takes one lock under it again and again.
//!
//! Checked: no lease ends before its time, and nobody gets the lock while another client may count on it. A step is a lock that
//! was taken. After a call without an answer the client revokes its lease, or lets it end.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use polyraft::NodeId;
use polyraft_server::proto::etcdserverpb::lease_client::LeaseClient;
use polyraft_server::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
};
use polyraft_server::proto::v3lockpb::lock_client::LockClient;
use polyraft_server::proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio::time::{Instant, sleep};
use tonic::codegen::tokio_stream;
use tonic::{Response, Status};

use super::Shared;
use crate::sim::nodes::services::clients::{Client, RETRY_PAUSE};

const TTL: Duration = Duration::from_secs(5);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Until when the lease of the client that has the lock surely lasts.
pub type Holder = Rc<Cell<Instant>>;

pub async fn run(shared: Rc<Shared>, client: Client, node: NodeId) {
    while !shared.clients.is_ending() {
        shared.leases.update(|last| last + 1);
        let (id, sent) = (shared.leases.get(), Instant::now());
        let grant = LeaseGrantRequest { id, ttl: TTL.as_secs() as i64 };
        let granted =
            shared.call(node, async move |port| LeaseClient::new(port).lease_grant(grant).await);
        if granted.await.is_ok() {
            let valid_until = Rc::new(Cell::new(sent + TTL));
            tokio::select! {
                biased;
                () = keep_alive(&shared, node, id, &valid_until) => {}
                _ = take_turns(&shared, client, (node, id), &valid_until) => {}
            }
            // It counts on nothing any more.
            valid_until.set(sent);
            if shared.clients.below(4) > 0 {
                let revoke = LeaseRevokeRequest { id };
                let revoked = shared.call(node, async move |port| {
                    LeaseClient::new(port).lease_revoke(revoke).await
                });
                drop(revoked.await);
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Ends when the lease has. After a failure it calls the next node, as etcd's clients do.
async fn keep_alive(shared: &Shared, mut node: NodeId, id: i64, valid_until: &Holder) {
    loop {
        let sent = Instant::now();
        let answer = shared.call(node, async move |port| {
            let request = tokio_stream::once(LeaseKeepAliveRequest { id });
            let mut stream = LeaseClient::new(port).lease_keep_alive(request).await?.into_inner();
            stream.message().await?.map(Response::new).ok_or(Status::unavailable("no answer"))
        });
        match answer.await {
            Ok(answer) if answer.ttl > 0 => {
                valid_until.set(sent + TTL);
                sleep(KEEP_ALIVE_INTERVAL).await;
            }
            Ok(_) => {
                assert!(Instant::now() >= valid_until.get(), "lease {id} has ended early");
                return shared.clients.note("lease ended", || id.to_string());
            }
            Err(_) => {
                node = shared.clients.node_after(node);
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn take_turns(
    shared: &Shared,
    client: Client,
    (node, lease): (NodeId, i64),
    valid_until: &Holder,
) -> Result<(), Status> {
    while !shared.clients.is_ending() {
        let request = LockRequest { name: "lock".into(), lease };
        let key =
            shared.call(node, async |port| LockClient::new(port).lock(request).await).await?.key;
        let now = Instant::now();
        if now < valid_until.get() {
            let earlier = shared.holder.replace(Some(valid_until.clone()));
            assert!(earlier.is_none_or(|it| it.get() <= now), "two clients have the lock");
        }
        shared.clients.step(client, || lease.to_string());
        shared.clients.pause_up_to(100).await;
        shared.holder.borrow_mut().take_if(|holder| Rc::ptr_eq(holder, valid_until));
        let request = UnlockRequest { key };
        shared.call(node, async |port| LockClient::new(port).unlock(request).await).await?;
        shared.clients.pause_up_to(1_000).await;
    }
    Ok(())
}
