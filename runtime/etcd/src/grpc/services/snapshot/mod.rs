//! Snapshots: a keyspace at one revision, as the database file of an etcd member.
//!
//! ```text
//! group ─pieces, by key→ a file of pairs ─by revision→ bbolt file ─→ blobs … SHA-256
//! ```
//!
//! `etcdutl snapshot status` and `restore` read it, so that it is a backup and a way back to etcd. It has the
//! newest version of every pair, as after a compaction, the leases, and users with their roles.

mod bolt;
mod scratch;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use ring::digest;
use tonic::Status;

use self::bolt::Database;
use self::scratch::{Scratch, folder_for};
use crate::grpc::etcd_version::ETCD_MINOR_VERSION;
use crate::keyspace::handle::{KeyspaceHandle, Source, mismatched};
use crate::keyspace::reads::{self, Read};
use crate::limits::Limit;
use crate::limits::shares::{Turn, blocking};
use crate::messages::etcdserverpb::{LeaseTimeToLiveRequest, SnapshotResponse};
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{Dump, DumpedPair, Position, SavedAuth, SavedLease, Slice};
use crate::wire::received::{Received, Sender, produced};

/// Bytes of one response, as in etcd.
const BLOB_BYTES: usize = 32 << 10;
/// Bytes of the file that are read at once.
const PIECE_BYTES: u64 = 1 << 20;
/// Responses that wait for the client.
const QUEUE_MAX: usize = 16;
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
        let turn = Arc::new(turn);
        send(make(&keyspace, turn.clone()).await?, &keyspace, &out).await
    })
}

fn failed(error: io::Error) -> Status {
    let words = format!("polyraft: the snapshot cannot be written: {error}");
    match error.kind() {
        io::ErrorKind::StorageFull => Limit::Disk.refuse(words),
        _ => Status::internal(words),
    }
}

/// Where a pair is in the file of pairs, by its revision.
type Place = ((i64, u32), (u64, usize));

/// What is beside the pairs.
struct Rest {
    revision: i64,
    leases: Vec<SavedLease>,
    auth: SavedAuth,
}

/// Writes the database.
async fn make(keyspace: &KeyspaceHandle, turn: Arc<Turn>) -> Result<Scratch, Status> {
    let Position { revision, bytes, .. } = keyspace.extent(false).await?;
    let data_dir = keyspace.commons().node.config().data_dir().to_owned();
    // The pairs are written twice. History counts too, which is more than enough.
    let folder = blocking((), move || folder_for(&data_dir, 2 * bytes)).await?.map_err(failed)?;
    let (leases, mut named) = (leases(keyspace).await?, BTreeSet::new());
    let (mut pairs, mut rows) = (Scratch::new(&folder).map_err(failed)?, Vec::new());
    let (mut places, mut end): (Vec<Place>, _) = (Vec::new(), 0);
    let (mut after, mut auth) = (Bytes::new(), SavedAuth::default());
    let (mut read, mut slice) = (Read::new(keyspace, Source::Local), Slice::default());
    loop {
        let asked = QueryKind::Dump(Dump { revision, after: after.clone() });
        let part = read.ask(asked, slice).await?;
        let AnswerKind::Dumped(piece) = part.kind else { return Err(mismatched()) };
        slice = part.rest.unwrap_or_default();
        auth = piece.auth.unwrap_or(auth);
        for DumpedPair { kv, sub } in piece.pairs {
            let Some(kv) = kv else { continue };
            named.extend((kv.lease != 0).then_some(kv.lease));
            let row = kv.encode_to_vec();
            rows.extend_from_slice(&row);
            places.push(((kv.mod_revision, sub), (end, row.len())));
            (end, after) = (end + row.len() as u64, kv.key);
        }
        if !piece.more || rows.len() as u64 >= PIECE_BYTES {
            let rows = std::mem::take(&mut rows);
            let written = blocking((), move || pairs.write_all(&rows).map(|()| pairs));
            pairs = written.await?.map_err(failed)?;
        }
        if !piece.more {
            break;
        }
    }
    let rest = Rest { revision, leases: with_named(leases, named), auth };
    blocking(turn, move || write(&folder, &pairs, places, &rest)).await?.map_err(failed)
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

fn write(
    folder: &Path,
    pairs: &Scratch,
    mut places: Vec<Place>,
    rest: &Rest,
) -> io::Result<Scratch> {
    places.sort_unstable();
    let mut database = Database::new(folder)?;
    for name in EMPTY_BUCKETS {
        database.bucket(name, std::iter::empty())?;
    }
    write_auth(&mut database, &rest.auth)?;
    database.bucket(
        "key",
        places.iter().map(|(revision, (at, length))| {
            polyraft::yield_core();
            let mut row = vec![0; *length];
            pairs.file().read_exact_at(&mut row, *at)?;
            Ok((revision_key(*revision), row))
        }),
    )?;
    let row = |lease: &SavedLease| Ok((lease.id.to_be_bytes().to_vec(), lease.encode_to_vec()));
    database.bucket("lease", rest.leases.iter().map(row))?;
    // All older versions are left out, as if they had been compacted.
    let compacted = revision_key((rest.revision, 0));
    let meta = [
        ("consistent_index", 1u64.to_be_bytes().to_vec()),
        ("finishedCompactRev", compacted.clone()),
        ("scheduledCompactRev", compacted),
    ];
    let meta = meta.into_iter().map(|(key, value)| Ok((key.as_bytes().to_vec(), value)));
    database.bucket("meta", meta)?;
    database.finish()
}

fn write_auth(database: &mut Database, auth: &SavedAuth) -> io::Result<()> {
    let state = [
        (b"authEnabled".to_vec(), vec![u8::from(auth.is_enabled)]),
        (b"authRevision".to_vec(), auth.revision.to_be_bytes().to_vec()),
    ];
    database.bucket("auth", state.into_iter().map(Ok))?;
    let roles = auth.roles.iter().map(|role| Ok((role.name.to_vec(), role.encode_to_vec())));
    database.bucket("authRoles", roles)?;
    let users = auth.users.iter().map(|user| Ok((user.name.to_vec(), user.encode_to_vec())));
    database.bucket("authUsers", users)
}

/// Sends the file and its hash, and waits until the client has taken all.
async fn send(
    database: Scratch,
    keyspace: &KeyspaceHandle,
    out: &Sender<SnapshotResponse>,
) -> Result<(), Status> {
    let (file, mut hash) = (database.file(), digest::Context::new(&digest::SHA256));
    let length = file.metadata().map_err(failed)?.len();
    let response = |blob, remaining_bytes| {
        let (header, version) = (keyspace.header_at(0), ETCD_MINOR_VERSION.to_owned());
        SnapshotResponse { header, remaining_bytes, blob, version }
    };
    let mut at = 0;
    while at < length {
        let (file, mut piece) = (file.clone(), vec![0; (length - at).min(PIECE_BYTES) as usize]);
        let read = blocking((), move || {
            for (blob, at) in piece.chunks_mut(BLOB_BYTES).zip((at..).step_by(BLOB_BYTES)) {
                polyraft::yield_core();
                file.read_exact_at(blob, at)?;
                hash.update(blob);
            }
            Ok((Bytes::from(piece), hash))
        });
        let mut piece;
        (piece, hash) = read.await?.map_err(failed)?;
        while !piece.is_empty() {
            let blob = piece.split_to(piece.len().min(BLOB_BYTES));
            at += blob.len() as u64;
            out.send_in_time(response(blob, length - at)).await?;
        }
    }
    out.send_in_time(response(hash.finish().as_ref().to_vec().into(), 0)).await?;
    out.taken().await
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
