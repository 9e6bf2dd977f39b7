//! The writes of one transaction: one main revision, counted sub revisions.

use bytes::Bytes;
use polyraft::State;
use prost::Message;

use super::budget::{Budget, PAIR_BYTES};
use super::reader::{Reader, Values};
use super::refused::Refused;
use super::rows::{self, KeyRange, Revision};
use super::{lease, range, size};
use crate::messages::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, ResponseHeader,
};
use crate::messages::keyspace::{Refusal, StoredVersion};
use crate::messages::mvccpb::KeyValue;

/// A transaction in progress. Only its budget refuses it after the first write, and the runtime then rolls it back.
pub(super) struct Writer<'a> {
    pub state: &'a mut dyn State,
    /// The revision before the transaction.
    base: i64,
    compacted: i64,
    budget: &'a Budget,
    answers: bool,
    /// How many leases there are.
    leases: usize,
    writes: u32,
    /// Bytes of the rows written.
    added: u64,
    /// See `Command::is_version_4`.
    pub is_version_4: bool,
}

impl<'a> Writer<'a> {
    /// Starts after revision `base`, in a keyspace with this number of leases. For `answers` see [`Reader`].
    pub fn new(
        state: &'a mut dyn State,
        (base, compacted): (i64, i64),
        leases: usize,
        budget: &'a Budget,
        answers: bool,
    ) -> Self {
        let (writes, added, is_version_4) = (0, 0, false);
        Self { state, base, compacted, budget, answers, leases, writes, added, is_version_4 }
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
        let Self { compacted, budget, answers, .. } = *self;
        Reader { state: self.state, revision: self.revision(), compacted, budget, answers }
    }

    /// Whether `request` may be carried out.
    pub fn check_put(&self, request: &PutRequest) -> Result<(), Refused> {
        if !rows::can_store(&request.key) {
            return Err(Refusal::KeyTooLong.into());
        }
        if !rows::fits(&request.key, self.state.key_bytes_max()) {
            return Err(Refusal::KeyNeedsUpgrade.into());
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
        if let Some(kv) = previous.as_ref().filter(|_| request.prev_kv || request.ignore_value) {
            // A value that is kept is written again: a small request could fill the memory with it.
            self.budget.hold(PAIR_BYTES + kv.key.len() + kv.value.len());
            self.budget.check()?;
        }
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
        let row = stored.encode_to_vec();
        if self.is_version_4 && row.len() >= rows::LARGE_BYTES {
            let own = rows::version_row(&request.key, Revision { main, sub: self.writes });
            let head = StoredVersion { value: Bytes::new(), ..stored };
            self.state.put(&rows::head_row(own), head.encode_to_vec().into())?;
        }
        self.write(&request.key, row.into())?;
        self.attach(&request.key, before, lease)?;
        Ok(PutResponse { header: header(main), prev_kv: previous.filter(|_| request.prev_kv) })
    }

    /// Deletes the range's keys; none is fine.
    pub fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Refused> {
        let range = KeyRange::new(&request.key, &request.range_end);
        let (mut found, reader) = (Vec::new(), self.reader());
        reader.visit(range, reader.revision, Values::Skipped, &mut |live| {
            let key = Bytes::from(rows::key_of(live.prefix));
            reader.budget.delete(&key);
            reader.budget.hold(if request.prev_kv { range::charge(&live, true) } else { 0 });
            found.push((key, Revision { main: live.mod_revision, sub: live.sub }));
            Ok(true)
        })?;
        reader.budget.check()?;
        let load = |(key, revision): &(Bytes, Revision)| {
            reader.budget.step();
            reader.load(key.clone(), *revision)
        };
        let is_built = request.prev_kv && (reader.answers || reader.budget.is_kept());
        let answered = found.iter().filter(|_| is_built);
        let prev_kvs = answered.map(load).collect::<Result<_, _>>()?;
        // A key's lease is part of its value. Many keys are cheaper to look for in each lease.
        let mut leased = Vec::new();
        if self.leases > 0 && found.len() > self.leases {
            leased = lease::rows_within(reader.state, range)?;
        } else if self.leases > 0 {
            for kv in found.iter().map(load) {
                let KeyValue { key, lease, .. } = kv?;
                leased.extend((lease != 0).then(|| rows::leased_row(lease, &key)));
            }
        }
        for row in leased {
            self.budget.step();
            self.state.delete(&row)?;
        }
        let deleted = found.len() as i64;
        found.into_iter().try_for_each(|(key, _)| self.write(&key, Bytes::new()))?;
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

    /// Deletes a lease's keys in one revision, as many as the budget allows. If those are all, ends it and returns true.
    pub fn revoke(&mut self, id: i64) -> Result<bool, Refused> {
        let row = rows::lease_row(id);
        if self.state.get(&row)?.is_none() {
            return Err(Refusal::LeaseNotFound.into());
        }
        let mut keys = Vec::new();
        let is_all = lease::visit_keys(self.state, id, |key| {
            self.budget.delete(&key);
            let is_within = !self.is_version_4 || !self.budget.is_spent();
            keys.extend(is_within.then_some(key));
            is_within
        })?;
        for key in keys {
            self.write(&key, Bytes::new())?;
            self.attach(&key, id, 0)?;
        }
        match is_all {
            true => self.state.delete(&row)?,
            false => self.state.put(&row, Bytes::copy_from_slice(&0i64.to_be_bytes()))?,
        }
        Ok(is_all)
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
        debug_assert!(matches!(self.state.get(&event), Ok(None) | Err(_)), "{revision:?} again");
        self.added += size::of_row(&version, &row) + size::of_row(&event, key);
        self.state.put(&version, row)?;
        self.state.put(&event, Bytes::copy_from_slice(key))?;
        self.writes += 1;
        self.budget.step();
        Ok(())
    }
}

/// A header that says the revision alone; the service adds who answers.
pub(super) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}
