//! Pairs: those of one revision, read in the order in which they were written.
//!
//! ```text
//! all keys with their sizes, by key ─sort→ places ─a slice at a time→ whole pairs, by revision
//! ```
//!
//! Promise: it holds one [`Place`] for each pair, and a bounded amount of keys. More keys than that are listed again for each part.
//! The newest pairs are read first, and kept: they are the likeliest to be overwritten and compacted while a client downloads.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use prost::Message as _;
use tonic::Status;

use crate::keyspace::handle::mismatched;
use crate::keyspace::reads::Read;
use crate::limits::shares::blocking;
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{Dump, Dumped, DumpedPair, SavedAuth, Slice};
use crate::messages::mvccpb::KeyValue;
use crate::mvcc::PAIR_BYTES;

/// Bytes of keys that are kept at once. Tests have less, so that they pass it.
const KEY_BYTES_MAX: usize = if cfg!(test) { 8 << 10 } else { 128 << 20 };
/// Bytes of the newest pairs that are read first.
const NEWEST_BYTES_MAX: usize = if cfg!(test) { 64 << 10 } else { 16 << 20 };
/// One query asks for pairs up to this number, or these bytes.
const WANTED_MAX: usize = 1_024;
const WANTED_BYTES_MAX: usize = 256 << 10;

/// What is known of a pair before it is read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    main: i64,
    sub: u32,
    /// Of the encoded pair.
    pub bytes: u32,
    /// Where its key is in [`Pairs::keys`], while it is there.
    key_at: u32,
    key_bytes: u32,
}

impl Place {
    /// Its transaction, and which write of that it is.
    pub fn revision(&self) -> (i64, u32) {
        (self.main, self.sub)
    }
}

/// One snapshot's read of all pairs.
pub(super) struct Pairs<'k> {
    read: Read<'k>,
    revision: i64,
    /// By revision.
    pub places: Vec<Place>,
    /// The leases that pairs name.
    pub leases: BTreeSet<i64>,
    pub auth: SavedAuth,
    keys: Vec<u8>,
    /// The places that are to be read next.
    unread: Range<usize>,
    /// The places whose keys are in `keys`.
    keyed: Range<usize>,
    /// The pairs behind `unread`.
    newest: Vec<(Place, KeyValue)>,
}

impl<'k> Pairs<'k> {
    /// Lists the pairs that exist at `revision`.
    pub async fn list(mut read: Read<'k>, revision: i64) -> Result<Self, Status> {
        let (mut places, mut keys) = (Vec::new(), Vec::new());
        let mut leases = BTreeSet::new();
        let mut has_all_keys = true;
        let auth = visit(&mut read, revision, |place, kv| {
            leases.extend((kv.lease != 0).then_some(kv.lease));
            places.push(Place { key_at: keys.len() as u32, ..place });
            has_all_keys &= keys.len() + kv.key.len() <= KEY_BYTES_MAX;
            if has_all_keys {
                keys.extend_from_slice(&kv.key);
            }
        });
        let auth = auth.await?;
        let sort = move || {
            places.sort_unstable_by_key(Place::revision);
            places
        };
        let places = blocking((), sort).await?;
        let keyed = 0..if has_all_keys { places.len() } else { 0 };
        let in_memory = |place: &Place| place.bytes as usize + PAIR_BYTES;
        let older = places.len() - fitting(places.iter().rev(), NEWEST_BYTES_MAX, in_memory);
        let (unread, newest) = (older..places.len(), Vec::new());
        let mut pairs = Self { read, revision, places, leases, auth, keys, unread, keyed, newest };
        while !pairs.unread.is_empty() {
            let some = pairs.read_some().await?;
            pairs.newest.extend(some);
        }
        pairs.unread = 0..older;
        Ok(pairs)
    }

    /// The next pairs, each of the size that its place has; none at the end.
    pub async fn next(&mut self) -> Result<Vec<(Place, KeyValue)>, Status> {
        match self.unread.is_empty() {
            true => Ok(std::mem::take(&mut self.newest)),
            false => self.read_some().await,
        }
    }

    /// Reads one or more of the unread places.
    async fn read_some(&mut self) -> Result<Vec<(Place, KeyValue)>, Status> {
        let first = self.unread.start;
        if !self.keyed.contains(&first) {
            self.list_next_keys().await?;
        }
        let places =
            &self.places[first..self.unread.end.min(self.keyed.end).min(first + WANTED_MAX)];
        let places = &places[..fitting(places.iter(), WANTED_BYTES_MAX, |it| it.bytes as usize)];
        let wanted = places.iter().map(|place| {
            let key = &self.keys[place.key_at as usize..][..place.key_bytes as usize];
            let (key, mod_revision) = (Bytes::copy_from_slice(key), place.main);
            let kv = Some(KeyValue { key, mod_revision, ..KeyValue::default() });
            DumpedPair { kv, sub: place.sub, bytes: 0 }
        });
        let dump = Dump { revision: self.revision, wanted: wanted.collect(), ..Dump::default() };
        let (piece, _) = ask(&mut self.read, dump, Slice::default()).await?;
        // Only a replica that ignores `wanted` answers with its users.
        if piece.auth.is_some() {
            return Err(Status::unavailable(
                "polyraft: this node has no replica of the keyspace, and the one that it asks runs an earlier release; \
                 take the snapshot from a node with a replica",
            ));
        }
        let mut pairs = Vec::new();
        for (place, DumpedPair { kv, .. }) in places.iter().zip(piece.pairs) {
            let kv = kv.filter(|kv| kv.encoded_len() == place.bytes as usize);
            pairs.push((*place, kv.ok_or_else(mismatched)?));
        }
        self.unread.start += pairs.len();
        if pairs.is_empty() { Err(mismatched()) } else { Ok(pairs) }
    }

    /// Replaces `keys` by those of the next places.
    async fn list_next_keys(&mut self) -> Result<(), Status> {
        let rest = &mut self.places[self.unread.clone()];
        let count = fitting(rest.iter(), KEY_BYTES_MAX, |place| place.key_bytes as usize);
        let (places, keys) = (&mut rest[..count], &mut self.keys);
        keys.clear();
        let mut found = 0;
        let listed = visit(&mut self.read, self.revision, |place, kv| {
            if let Ok(at) = places.binary_search_by_key(&place.revision(), Place::revision) {
                places[at].key_at = keys.len() as u32;
                keys.extend_from_slice(&kv.key);
                found += 1;
            }
        });
        listed.await?;
        self.keyed = self.unread.start..self.unread.start + count;
        if found == count { Ok(()) } else { Err(mismatched()) }
    }
}

/// How many of the first places take `bytes_max` at most. The very first counts whatever its size.
fn fitting<'p>(
    places: impl Iterator<Item = &'p Place>,
    bytes_max: usize,
    bytes_of: impl Fn(&Place) -> usize,
) -> usize {
    let mut bytes = 0;
    let fits = |(at, place): &(usize, &Place)| {
        bytes += bytes_of(place);
        *at == 0 || bytes <= bytes_max
    };
    places.enumerate().take_while(fits).count()
}

/// Visits every pair at `revision` without its value, by key. Returns the users and roles.
async fn visit(
    read: &mut Read<'_>,
    revision: i64,
    mut visit: impl FnMut(Place, &KeyValue),
) -> Result<SavedAuth, Status> {
    let mut dump = Dump { revision, measures: true, ..Dump::default() };
    let (mut auth, mut slice) = (SavedAuth::default(), Slice::default());
    loop {
        let (piece, rest) = ask(read, dump.clone(), slice).await?;
        slice = rest.unwrap_or_default();
        auth = piece.auth.unwrap_or(auth);
        for DumpedPair { kv, sub, bytes } in piece.pairs {
            let kv = kv.ok_or_else(mismatched)?;
            let key_bytes = kv.key.len() as u32;
            visit(Place { main: kv.mod_revision, sub, bytes, key_at: 0, key_bytes }, &kv);
            dump.after = kv.key;
        }
        if !piece.more {
            return Ok(auth);
        }
    }
}

async fn ask(
    read: &mut Read<'_>,
    dump: Dump,
    slice: Slice,
) -> Result<(Dumped, Option<Slice>), Status> {
    let part = read.ask(QueryKind::Dump(dump), slice).await?;
    let AnswerKind::Dumped(piece) = part.kind else { return Err(mismatched()) };
    Ok((piece, part.rest))
}
