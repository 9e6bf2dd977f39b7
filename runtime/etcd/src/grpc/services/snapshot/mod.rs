//! Snapshots: a keyspace at one revision, as the database file of an etcd member.
//!
//! ```text
//! the sizes of all pairs → the file's layout → its head, leaves as their pairs are read, its tail ─→ blobs … SHA-256
//! ```
//!
//! `etcdutl snapshot status` and `restore` read it, so that it is a backup and a way back to etcd. It has the
//! newest version of every pair, as after a compaction, the leases, and users with their roles.
//!
//! Promise: it writes nothing to the disk. Writing and freeing a temporary file would delay the log's syncs.

mod bolt;
mod pairs;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use prost::Message as _;
use ring::digest;
use tonic::{Code, Status};

use self::bolt::{Layout, Pair};
use self::pairs::{Pairs, Place};
use crate::grpc::etcd_version::ETCD_MINOR_VERSION;
use crate::keyspace::handle::{KeyspaceHandle, Source, mismatched};
use crate::keyspace::reads::{self, Read};
use crate::limits::shares::{Turn, blocking};
use crate::messages::etcdserverpb::{LeaseTimeToLiveRequest, SnapshotResponse};
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{SavedAuth, SavedLease};
use crate::wire::received::{Received, Sender, produced};

/// Bytes of one response, as in etcd.
const BLOB_BYTES: usize = 32 << 10;
/// Responses that wait for the client.
const QUEUE_MAX: usize = 16;
/// Times that a snapshot begins, while compactions overtake its list of pairs.
const ATTEMPTS_MAX: u32 = 4;
/// Length of a lease that has ended while the snapshot was made: its keys end soon after a restore.
const ENDED_SECONDS: i64 = 2;
/// Buckets that etcd expects to find, whatever is in them.
const EMPTY_BUCKETS: [&str; 4] = ["alarm", "cluster", "members", "members_removed"];

/// The snapshot of a keyspace, as it is made. It keeps `turn` until the client has read it, has gone, or is too slow.
pub(super) fn of(
    keyspace: KeyspaceHandle,
    turn: Turn,
) -> Received<Result<SnapshotResponse, Status>> {
    produced(QUEUE_MAX, |out| async move {
        let _turn = turn;
        send(&keyspace, &out).await
    })
}

/// Sends the file and its hash, and waits until the client has taken all.
async fn send(keyspace: &KeyspaceHandle, out: &Sender<SnapshotResponse>) -> Result<(), Status> {
    let (revision, leases, mut pairs) = begin(keyspace).await?;
    let leases = with_named(leases, std::mem::take(&mut pairs.leases));
    let (places, auth) = (std::mem::take(&mut pairs.places), std::mem::take(&mut pairs.auth));
    let laid_out = blocking((), move || (lay_out(revision, &places, &leases, &auth), places));
    let layout;
    (layout, pairs.places) = laid_out.await?;
    let hash = digest::Context::new(&digest::SHA256);
    let mut file = File { keyspace, out, hash, remaining_bytes: layout.bytes };
    file.append(layout.head).await?;
    let mut read = VecDeque::new();
    for leaf in layout.leaves {
        while read.len() < leaf.pairs {
            let more = pairs.next().await?;
            if more.is_empty() {
                return Err(mismatched());
            }
            read.extend(more);
        }
        let rows = read.drain(..leaf.pairs);
        let rows = rows.map(|(place, kv)| (revision_key(place.revision()), kv.encode_to_vec()));
        file.append(leaf.filled(rows)).await?;
    }
    file.append(layout.tail).await?;
    file.respond(file.hash.clone().finish().as_ref().to_vec().into()).await?;
    out.taken().await
}

/// Takes the present revision, with its leases and pairs. Nothing is sent yet, so it can begin again after a compaction.
async fn begin(keyspace: &KeyspaceHandle) -> Result<(i64, Vec<SavedLease>, Pairs<'_>), Status> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let revision = keyspace.extent(false).await?.revision;
        let leases = leases(keyspace).await?;
        match Pairs::list(Read::new(keyspace, Source::Local), revision).await {
            Err(status) if status.code() == Code::OutOfRange && attempts < ATTEMPTS_MAX => {}
            listed => return Ok((revision, leases, listed?)),
        }
    }
}

/// The file on its way to the client.
struct File<'a> {
    keyspace: &'a KeyspaceHandle,
    out: &'a Sender<SnapshotResponse>,
    hash: digest::Context,
    remaining_bytes: u64,
}

impl File<'_> {
    async fn append(&mut self, pages: Vec<u8>) -> Result<(), Status> {
        let mut pages = Bytes::from(pages);
        while !pages.is_empty() {
            let blob = pages.split_to(pages.len().min(BLOB_BYTES));
            self.hash.update(&blob);
            self.remaining_bytes -= blob.len() as u64;
            self.respond(blob).await?;
        }
        Ok(())
    }

    async fn respond(&self, blob: Bytes) -> Result<(), Status> {
        let (header, version) = (self.keyspace.header_at(0), ETCD_MINOR_VERSION.to_owned());
        let remaining_bytes = self.remaining_bytes;
        self.out.send_in_time(SnapshotResponse { header, remaining_bytes, blob, version }).await
    }
}

/// Ids and lengths of all leases.
async fn leases(keyspace: &KeyspaceHandle) -> Result<Vec<SavedLease>, Status> {
    let (listed, _) = reads::leases(keyspace, Source::Local).await?;
    let mut leases = Vec::new();
    for id in listed.leases.iter().map(|lease| lease.id) {
        let asked = QueryKind::TimeToLive(LeaseTimeToLiveRequest { id, keys: false });
        if let AnswerKind::TimeToLive(lease) = keyspace.read(asked, true).await?
            && lease.granted_ttl > 0
        {
            leases.push(SavedLease { id, seconds: lease.granted_ttl });
        }
    }
    Ok(leases)
}

/// Adds the leases that pairs name and that are gone by now: without them etcd would keep their keys for ever.
fn with_named(mut leases: Vec<SavedLease>, mut named: BTreeSet<i64>) -> Vec<SavedLease> {
    for lease in &leases {
        named.remove(&lease.id);
    }
    leases.extend(named.into_iter().map(|id| SavedLease { id, seconds: ENDED_SECONDS }));
    leases.sort_by_key(|lease| lease.id as u64);
    leases
}

/// A revision as a key of etcd's.
fn revision_key((main, sub): (i64, u32)) -> Vec<u8> {
    [&main.to_be_bytes()[..], b"_", &i64::from(sub).to_be_bytes()].concat()
}

fn lay_out(revision: i64, places: &[Place], leases: &[SavedLease], auth: &SavedAuth) -> Layout {
    let named = |key: &str, value: &[u8]| -> Pair { (key.as_bytes().to_vec(), value.to_vec()) };
    // All older versions are left out, as if they had been compacted.
    let compacted = revision_key((revision, 0));
    let meta = vec![
        named("consistent_index", &1u64.to_be_bytes()),
        named("finishedCompactRev", &compacted),
        named("scheduledCompactRev", &compacted),
    ];
    let state = vec![
        named("authEnabled", &[u8::from(auth.is_enabled)]),
        named("authRevision", &auth.revision.to_be_bytes()),
    ];
    let roles = auth.roles.iter().map(|role| (role.name.to_vec(), role.encode_to_vec()));
    let users = auth.users.iter().map(|user| (user.name.to_vec(), user.encode_to_vec()));
    let leases =
        leases.iter().map(|lease| (lease.id.to_be_bytes().to_vec(), lease.encode_to_vec()));
    let mut others = vec![
        ("auth", state),
        ("authRoles", roles.collect()),
        ("authUsers", users.collect()),
        ("lease", leases.collect()),
        ("meta", meta),
    ];
    others.extend(EMPTY_BUCKETS.map(|name| (name, Vec::new())));
    let key_bytes = compacted.len();
    let sizes = places.iter().map(|place| key_bytes + place.bytes as usize);
    bolt::lay_out("key", sizes, |at| revision_key(places[at].revision()), others)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_ended_meanwhile_is_saved_for_its_keys() {
        let saved = with_named(vec![SavedLease { id: 7, seconds: 60 }], [7, -1, 3].into());
        let saved: Vec<_> = saved.iter().map(|lease| (lease.id, lease.seconds)).collect();
        assert_eq!(saved, [(3, ENDED_SECONDS), (7, 60), (-1, ENDED_SECONDS)]);
    }
}
