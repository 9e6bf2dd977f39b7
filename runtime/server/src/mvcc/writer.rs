//! The writes of one transaction: one main revision, counted sub revisions.

use bytes::Bytes;
use polyraft::State;
use prost::Message;

use super::reader::Reader;
use super::refused::Refused;
use super::rows::{self, KeyRange, Revision};
use super::{lease, size};
use crate::proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, ResponseHeader,
};
use crate::proto::keyspace::{Refusal, StoredVersion};

/// A transaction in progress. Every check comes before the first write.
pub(super) struct Writer<'a> {
    pub state: &'a mut dyn State,
    /// The revision before the transaction.
    base: i64,
    compacted: i64,
    writes: u32,
    /// Bytes of the rows written.
    added: u64,
}

impl<'a> Writer<'a> {
    /// Starts after revision `base`.
    pub fn new(state: &'a mut dyn State, base: i64, compacted: i64) -> Self {
        Self { state, base, compacted, writes: 0, added: 0 }
    }

    /// Bytes that this transaction has added.
    pub fn added(&self) -> u64 {
        self.added
    }

    /// The newest revision that the transaction itself sees: its own, once it has written.
    pub fn revision(&self) -> i64 {
        if self.writes > 0 { self.base + 1 } else { self.base }
    }

    /// The keyspace as the transaction sees it.
    pub fn reader(&self) -> Reader<'_> {
        Reader { state: self.state, revision: self.revision(), compacted: self.compacted }
    }

    /// Whether `request` may be carried out.
    pub fn check_put(&self, request: &PutRequest) -> Result<(), Refused> {
        if !rows::can_store(&request.key) {
            return Err(Refusal::KeyTooLong.into());
        }
        if request.lease != 0 && self.state.get(&rows::lease_row(request.lease))?.is_none() {
            return Err(Refusal::LeaseNotFound.into());
        }
        let needs_previous = request.ignore_value || request.ignore_lease;
        if needs_previous && self.reader().get(&request.key)?.is_none() {
            return Err(Refusal::KeyNotFound.into());
        }
        Ok(())
    }

    /// Writes a key that [`Self::check_put`] has passed.
    pub fn put(&mut self, request: &PutRequest) -> Result<PutResponse, Refused> {
        let previous = self.reader().get(&request.key)?;
        let main = self.base + 1;
        let (created, version) =
            previous.as_ref().map_or((main, 1), |kv| (kv.create_revision, kv.version + 1));
        let value = match &previous {
            Some(kv) if request.ignore_value => kv.value.clone(),
            _ => request.value.clone(),
        };
        let before = previous.as_ref().map_or(0, |kv| kv.lease);
        let lease = if request.ignore_lease { before } else { request.lease };
        let stored = StoredVersion { create_revision: created, version, value, lease };
        self.write(&request.key, stored.encode_to_vec().into())?;
        self.attach(&request.key, before, lease)?;
        Ok(PutResponse {
            header: header(main),
            prev_kv: if request.prev_kv { previous } else { None },
        })
    }

    /// Deletes the range's keys; none is fine.
    pub fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Refused> {
        let range = KeyRange::new(&request.key, &request.range_end);
        let mut found = Vec::new();
        let mut failed = None;
        let reader = self.reader();
        reader.visit(range, reader.revision, &mut |live| {
            match live.decode() {
                Ok(kv) => found.push(kv),
                Err(error) => failed = Some(error),
            }
            failed.is_none()
        })?;
        if let Some(error) = failed {
            return Err(error.into());
        }
        for kv in &found {
            self.write(&kv.key, Bytes::new())?;
            self.attach(&kv.key, kv.lease, 0)?;
        }
        let deleted = found.len() as i64;
        let prev_kvs = if request.prev_kv { found } else { Vec::new() };
        Ok(DeleteRangeResponse { header: header(self.revision()), deleted, prev_kvs })
    }

    /// Begins a lease of `seconds`.
    pub fn grant(&mut self, id: i64, seconds: i64) -> Result<(), Refused> {
        let row = rows::lease_row(id);
        if self.state.get(&row)?.is_some() {
            return Err(Refusal::LeaseExists.into());
        }
        Ok(self.state.put(&row, Bytes::copy_from_slice(&seconds.to_be_bytes()))?)
    }

    /// Ends a lease, and deletes its keys in one revision.
    pub fn revoke(&mut self, id: i64) -> Result<(), Refused> {
        let row = rows::lease_row(id);
        if self.state.get(&row)?.is_none() {
            return Err(Refusal::LeaseNotFound.into());
        }
        for key in lease::keys_of(self.state, id)? {
            self.write(&key, Bytes::new())?;
            self.attach(&key, id, 0)?;
        }
        Ok(self.state.delete(&row)?)
    }

    /// Moves a key from one lease to another; 0 is none.
    fn attach(&mut self, key: &[u8], from: i64, to: i64) -> Result<(), Refused> {
        if from != to && from != 0 {
            self.state.delete(&rows::leased_row(from, key))?;
        }
        if from != to && to != 0 {
            self.state.put(&rows::leased_row(to, key), Bytes::new())?;
        }
        Ok(())
    }

    fn write(&mut self, key: &[u8], row: Bytes) -> Result<(), Refused> {
        let revision = Revision { main: self.base + 1, sub: self.writes };
        let (version, event) = (rows::version_row(key, revision), rows::event_row(revision));
        self.added += size::of_row(&version, &row) + size::of_row(&event, key);
        self.state.put(&version, row)?;
        self.state.put(&event, Bytes::copy_from_slice(key))?;
        self.writes += 1;
        Ok(())
    }
}

/// A header that says the revision alone; the service adds who answers.
pub(super) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}
