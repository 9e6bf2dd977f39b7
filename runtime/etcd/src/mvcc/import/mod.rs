//! Import: the rows of a keyspace, from a snapshot of etcd's (3.4 and later) or of polyraft's.
//!
//! ```text
//! snapshot.db ─every version→ where each key's newest is ─by key→ rows
//! ```
//!
//! Keys keep their revisions, versions and leases; leases, users and roles come along. Older versions do not, as after a compaction.
//! Promise: a file that is opened can be imported. The keys are held in memory, the values are not.

mod bolt;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use polyraft::limits::STATE_VALUE_BYTES_MAX;
use prost::Message;
use ring::digest;

use self::bolt::Database;
use super::auth::NAME_BYTES_MAX;
use super::rows::{self, KEY_ENCODED_BYTES_MAX, Revision};
use super::size;
use crate::messages::keyspace::{
    SavedLease, SavedRole, SavedUser, StoredAuth, StoredRole, StoredUser, StoredVersion,
};
use crate::messages::mvccpb::KeyValue;

/// Of the SHA-256 that ends a snapshot.
const HASH_BYTES: u64 = 32;
/// A database's length is a multiple of this.
const SECTOR_BYTES: u64 = 512;

type Row = (Bytes, Bytes);

/// Why a file cannot be imported.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// It cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// It is something else.
    #[error(
        "it is not a snapshot of etcd: make one with `etcdctl snapshot save`, and unpack it if it is compressed"
    )]
    NotSnapshot,
    /// It is not whole.
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// It has what a keyspace cannot hold.
    #[error("{0}")]
    TooLarge(String),
}

/// A snapshot that was read and checked.
#[derive(Debug)]
#[non_exhaustive]
pub struct Snapshot {
    /// Its last revision.
    pub revision: i64,
    /// Its length in bytes.
    pub bytes: u64,
    /// Tells it from other files.
    pub fingerprint: u64,
    /// Whether it ended with a hash, which matched. A member's own database file has none.
    pub has_hash: bool,
    /// How many keys, leases, users and roles it has.
    pub counts: [usize; 4],
    /// Whether its clients must sign in.
    pub has_auth: bool,
    file: File,
    /// Of each key's newest version: its place in its revision, and its offset and length in the file.
    places: BTreeMap<Vec<u8>, (u32, u64, usize)>,
    leases: BTreeMap<i64, i64>,
    auth: Vec<Row>,
}

fn decoded<M: Message + Default>(bytes: &[u8], what: &str) -> Result<M, ImportError> {
    M::decode(bytes).map_err(|error| ImportError::Damaged(format!("{what}: {error}")))
}

/// etcd's key of a revision, and whether it marks a deletion.
fn revision_of(key: &[u8]) -> Result<(Revision, bool), ImportError> {
    let part = |at: usize| Some(i64::from_be_bytes(*key.get(at..)?.first_chunk()?));
    let revision = part(0).zip(part(9).and_then(|sub| u32::try_from(sub).ok()));
    let (main, sub) = revision
        .filter(|(main, _)| (0..1 << 62).contains(main))
        .ok_or_else(|| ImportError::Damaged("a revision is malformed".into()))?;
    Ok((Revision { main, sub }, key.get(17) == Some(&b't')))
}

impl Snapshot {
    /// Reads the whole file. Blocks.
    ///
    /// # Errors
    /// See [`ImportError`].
    pub fn open(path: &Path) -> Result<Self, ImportError> {
        let file = File::open(path)?;
        if !file.metadata()?.is_file() {
            return Err(io::Error::other("it is not a regular file").into());
        }
        let bytes = file.metadata()?.len();
        let database = Database::open(file.try_clone()?, bytes)?;
        let (fingerprint, has_hash) = check_hash(&file, bytes)?;
        let (places, mut revision) = read_keys(&database)?;
        database.bucket("meta", &mut |key, value, _| {
            if key.ends_with(b"CompactRev") {
                revision = revision.max(revision_of(value)?.0.main);
            }
            Ok(())
        })?;
        let mut leases = BTreeMap::new();
        database.bucket("lease", &mut |_, value, _| {
            let SavedLease { id, seconds } = decoded(value, "a lease")?;
            leases.insert(id, seconds.clamp(1, 9_000_000_000));
            Ok(())
        })?;
        let (auth, has_auth) = read_auth(&database)?;
        let count = |tag| auth.iter().filter(|(key, _)| key[0] == tag).count();
        let counts = [places.len(), leases.len(), count(rows::USER_TAG), count(rows::ROLE_TAG)];
        Ok(Self {
            revision,
            bytes,
            fingerprint,
            has_hash,
            counts,
            has_auth,
            file,
            places,
            leases,
            auth,
        })
    }

    /// The keyspace's rows. Each step blocks.
    pub fn rows(self) -> impl Iterator<Item = Result<Row, ImportError>> + Send {
        let Self { revision, file, places, leases, auth, .. } = self;
        let number = |it: i64| Bytes::copy_from_slice(&it.to_be_bytes());
        let mut rest: Vec<Row> =
            leases.iter().map(|(id, it)| (rows::lease_row(*id).into(), number(*it))).collect();
        rest.extend(auth);
        rest.push((rows::META_ROW.into(), number(revision)));
        let (mut places, mut bytes) = (places.into_values(), Some(0));
        std::iter::from_fn(move || {
            if let Some(row) = rest.pop() {
                return Some(Ok(row));
            }
            let Some((sub, at, length)) = places.next() else {
                return bytes.take().map(|bytes| Ok((rows::SIZE_ROW.into(), number(bytes as i64))));
            };
            let mut stored = vec![0; length];
            let read = file.read_exact_at(&mut stored, at).map_err(ImportError::from);
            Some(read.and_then(|()| decoded(&stored, "a key")).map(|kv| {
                let version = rows_of(kv, sub, &leases, &mut rest);
                bytes = bytes.map(|bytes: u64| bytes + size::of_row(&version.0, &version.1));
                version
            }))
        })
    }
}

/// A key's version row; its other rows are added to `others`. As in etcd, a key whose lease is unknown never ends.
fn rows_of(kv: KeyValue, sub: u32, leases: &BTreeMap<i64, i64>, others: &mut Vec<Row>) -> Row {
    let KeyValue { key, create_revision, mod_revision, version, value, lease } = kv;
    let lease = if leases.contains_key(&lease) { lease } else { 0 };
    let stored = StoredVersion { create_revision, version, value, lease };
    let (own, row) =
        (rows::version_row(&key, Revision { main: mod_revision, sub }), stored.encode_to_vec());
    if row.len() >= rows::LARGE_BYTES {
        let head = StoredVersion { value: Bytes::new(), ..stored };
        others.push((rows::head_row(own.clone()).into(), head.encode_to_vec().into()));
    }
    others.extend((lease != 0).then(|| (rows::leased_row(lease, &key).into(), Bytes::new())));
    (own.into(), row.into())
}

/// The start of the database's hash, and whether the file ends with it.
fn check_hash(mut file: &File, bytes: u64) -> Result<(u64, bool), ImportError> {
    let (mut left, trailer) = (bytes - bytes % SECTOR_BYTES, bytes % SECTOR_BYTES);
    let (mut hash, mut piece) = (digest::Context::new(&digest::SHA256), vec![0; 1 << 20]);
    while left > 0 {
        let piece = &mut piece[..left.min(1 << 20) as usize];
        file.read_exact(piece)?;
        hash.update(piece);
        left -= piece.len() as u64;
    }
    let (hash, stated) = (hash.finish(), &mut piece[..trailer as usize]);
    file.read_exact(stated)?;
    if trailer != 0 && (trailer != HASH_BYTES || stated != hash.as_ref()) {
        return Err(ImportError::Damaged("it does not match the SHA-256 at its end".into()));
    }
    Ok((
        hash.as_ref().iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte)),
        trailer != 0,
    ))
}

type Places = BTreeMap<Vec<u8>, (u32, u64, usize)>;

/// The keys that exist, and the last revision.
fn read_keys(database: &Database) -> Result<(Places, i64), ImportError> {
    let (mut places, mut last) = (Places::new(), Revision { main: 1, sub: 0 });
    let is_there = database.bucket("key", &mut |key, value, at| {
        let ((revision, is_deletion), kv) =
            (revision_of(key)?, decoded::<KeyValue>(value, "a key")?);
        let is_version =
            kv.mod_revision == revision.main && kv.create_revision > 0 && !kv.key.is_empty();
        if revision < last || !is_deletion && !is_version {
            return Err(ImportError::Damaged(format!(
                "revision {} is out of order",
                revision.main
            )));
        }
        last = revision;
        match is_deletion {
            true => places.remove(&kv.key[..]),
            false => places.insert(kv.key.to_vec(), (revision.sub, at, value.len())),
        };
        Ok(())
    })?;
    let mut large =
        places.iter().filter(|(key, it)| !rows::can_store(key) || it.2 > STATE_VALUE_BYTES_MAX);
    if let Some((key, (.., bytes))) = large.next() {
        return Err(ImportError::TooLarge(format!(
            "the key that begins with \"{}\" has {} bytes, and {bytes} with its value; a keyspace takes {KEY_ENCODED_BYTES_MAX} and \
             {STATE_VALUE_BYTES_MAX}. {} more keys are too large. Delete them in etcd, and take a new snapshot",
            key[..key.len().min(60)].escape_ascii(),
            key.len(),
            large.count()
        )));
    }
    if is_there { Ok((places, last.main)) } else { Err(ImportError::NotSnapshot) }
}

/// The rows of users and roles, and whether they count. Tokens of the old cluster do not: the secret is new.
fn read_auth(database: &Database) -> Result<(Vec<Row>, bool), ImportError> {
    let (mut all, mut state) = (Vec::new(), StoredAuth::default());
    let mut add = |tag, name: &[u8], stored: Vec<u8>| {
        let text =
            std::str::from_utf8(name).ok().filter(|it| (1..=NAME_BYTES_MAX).contains(&it.len()));
        let rule = || {
            format!(
                "the user or role \"{:.60}\" needs a name of 1 to {NAME_BYTES_MAX} bytes of UTF-8",
                name.escape_ascii().to_string()
            )
        };
        all.push((
            rows::named_row(tag, text.ok_or_else(|| ImportError::TooLarge(rule()))?).into(),
            stored.into(),
        ));
        Ok(())
    };
    database.bucket("authUsers", &mut |_, value, _| {
        let SavedUser { name, password, mut roles, .. } = decoded(value, "a user")?;
        roles.sort();
        add(rows::USER_TAG, &name, StoredUser { password, roles }.encode_to_vec())
    })?;
    database.bucket("authRoles", &mut |_, value, _| {
        let SavedRole { name, mut permissions } = decoded(value, "a role")?;
        permissions.sort_by(|a, b| (&a.key, &a.range_end).cmp(&(&b.key, &b.range_end)));
        add(rows::ROLE_TAG, &name, StoredRole { permissions }.encode_to_vec())
    })?;
    database.bucket("auth", &mut |key, value, _| {
        match key {
            b"authEnabled" => state.is_enabled = value == [1],
            b"authRevision" => {
                state.revision = value.first_chunk().map_or(1, |it| u64::from_be_bytes(*it))
            }
            _ => {}
        }
        Ok(())
    })?;
    state.secret = Bytes::copy_from_slice(&rand::random::<[u8; 32]>());
    all.push((rows::AUTH_ROW.into(), state.encode_to_vec().into()));
    Ok((all, state.is_enabled))
}
