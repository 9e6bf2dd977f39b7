//! The row of one transactional id, and the rules by which it changes.
//!
//! ```text
//! Empty ─Add→ Open ─Decide, Init, TimeOut→ Decided ─Complete→ Complete ─Add→ Open
//! ```
//!
//! Source: the error codes are those of Kafka's `TransactionCoordinator`; KIP-98, KIP-360, KIP-890.

use polyraft_service::mutation::Mutation;
use prost::{Enumeration, Message};

use super::commands::{Add, Decide, Init};
use crate::participant::{End, PartitionId, Producer};
use crate::protocol::ErrorCode;

/// Of one transaction.
pub const PARTICIPANTS_MAX: usize = 4_096;
/// Only markers have this epoch. A producer gets a new id instead.
const EPOCH_MAX: i32 = i16::MAX as i32;
/// The answer to a late request of an older client, which may mean the transaction before the open one.
pub const AMBIGUOUS: ErrorCode = ErrorCode::NETWORK_EXCEPTION;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
pub enum Phase {
    /// The producer has begun no transaction yet.
    Empty = 0,
    Open = 1,
    Decided = 2,
    Complete = 3,
}

#[derive(Clone, PartialEq, Message)]
pub struct Row {
    #[prost(message, required, tag = "1")]
    pub producer: Producer,
    /// What the same producer had before. It may not have heard of the change.
    #[prost(message, optional, tag = "2")]
    pub previous: Option<Producer>,
    /// Whether it has asked to commit with that.
    #[prost(bool, tag = "3")]
    previous_commits: bool,
    /// The entry that has given the id its producer id.
    #[prost(uint64, tag = "4")]
    pub issued_at: u64,
    #[prost(uint32, tag = "5")]
    pub timeout_ms: u32,
    #[prost(uint64, tag = "6")]
    pub used_ms: u64,
    #[prost(enumeration = "Phase", tag = "7")]
    phase: i32,
    /// Of the last transaction: the entry that has opened it. So it rises across restores too.
    #[prost(uint64, tag = "8")]
    pub number: u64,
    #[prost(uint64, tag = "9")]
    pub began_ms: u64,
    /// Ascending, until it is complete.
    #[prost(message, repeated, tag = "10")]
    pub participants: Vec<PartitionId>,
    /// Its outcome, once there is one.
    #[prost(message, optional, tag = "11")]
    pub end: Option<End>,
    #[prost(uint64, tag = "12")]
    pub decided_at: u64,
    /// Whether a restore or a recovery has fenced the producer: partitions may know later epochs of it. It is set at each read.
    #[prost(bool, tag = "13")]
    pub is_outdated: bool,
}

/// What a change may use.
#[derive(Clone, Copy)]
pub struct Moment {
    pub index: u64,
    pub now_ms: u64,
    pub spare: Option<i64>,
}

impl Row {
    /// For a new id. Its producer gets an id by [`Self::init`].
    pub fn new() -> Self {
        Self { is_outdated: true, ..Self::default() }
    }

    /// Whether `producer` has the id.
    pub fn check(&self, producer: Producer) -> Result<(), ErrorCode> {
        match (producer.id == self.producer.id, producer.epoch == self.producer.epoch) {
            (true, true) if !self.is_outdated && producer.epoch < EPOCH_MAX => Ok(()),
            (false, _) if self.previous.is_none_or(|it| it.id != producer.id) => {
                Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING)
            }
            _ => Err(ErrorCode::PRODUCER_FENCED),
        }
    }

    fn is_retry(&self, producer: Producer) -> bool {
        self.previous == Some(producer) && !self.is_outdated
    }

    /// It may abort a transaction and then fail.
    pub fn init(&mut self, Init { timeout_ms, had }: Init, at: Moment) -> Result<(), ErrorCode> {
        let is_retry = had.is_some_and(|it| self.is_retry(it));
        let is_new_id = self.issued_at == 0;
        if had.is_some_and(|it| !is_retry && !is_new_id && self.check(it).is_err()) {
            return Err(ErrorCode::PRODUCER_FENCED);
        }
        if self.phase() == Phase::Open {
            self.abort(had, at);
        }
        if self.phase() == Phase::Decided {
            // The old producer must not get the next epoch as if it had asked for it.
            self.previous = self.previous.filter(|_| had.is_some());
            return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
        }
        let epoch = self.producer.epoch + i32::from(!is_retry);
        self.hand_out(epoch, at)?;
        (self.previous, self.previous_commits) = (had, is_retry && self.previous_commits);
        (self.timeout_ms, self.used_ms) = (timeout_ms, at.now_ms);
        self.set_phase(Phase::Empty);
        Ok(())
    }

    pub fn add(
        &mut self,
        Add { producer, mut participants }: Add,
        at: Moment,
    ) -> Result<(), ErrorCode> {
        self.check(producer)?;
        participants.extend(&self.participants);
        participants.sort_unstable();
        participants.dedup();
        match self.phase() {
            Phase::Decided => return Err(ErrorCode::CONCURRENT_TRANSACTIONS),
            _ if participants.len() > PARTICIPANTS_MAX => return Err(ErrorCode::POLICY_VIOLATION),
            Phase::Open => {}
            Phase::Empty | Phase::Complete => {
                (self.number, self.began_ms) = (at.index.max(self.number + 1), at.now_ms);
                (self.previous, self.end) = (None, None);
                self.set_phase(Phase::Open);
            }
        }
        self.participants = participants;
        Ok(())
    }

    pub fn decide(&mut self, decide: Decide, at: Moment) -> Result<(), ErrorCode> {
        let Decide { producer, commits, number_max } = decide;
        let Some(number_max) = number_max else {
            return self.decide_and_raise(producer, commits, at);
        };
        self.check(producer)?;
        match self.phase() {
            Phase::Open if self.number > number_max && !Mutation::NoConnectionGuard.is_on() => {
                Err(AMBIGUOUS)
            }
            Phase::Open => {
                self.conclude(producer, commits, at);
                Ok(())
            }
            Phase::Decided | Phase::Complete
                if self.end.is_some_and(|it| it.commits == commits) =>
            {
                Ok(())
            }
            _ => Err(ErrorCode::INVALID_TXN_STATE),
        }
    }

    /// The epoch names the transaction, so a retry comes with the previous one.
    fn decide_and_raise(
        &mut self,
        producer: Producer,
        commits: bool,
        at: Moment,
    ) -> Result<(), ErrorCode> {
        if self.is_retry(producer) {
            return match (self.previous_commits, commits) {
                (true, false) => Err(ErrorCode::INVALID_TXN_STATE),
                // It has timed out. Streams goes on after this code, and not after the other.
                (false, true) => Err(ErrorCode::PRODUCER_FENCED),
                _ => self.hand_out(self.producer.epoch, at),
            };
        }
        self.check(producer)?;
        match self.phase() {
            Phase::Decided => return Err(ErrorCode::CONCURRENT_TRANSACTIONS),
            // The producer may not know whether its first batch has opened one.
            Phase::Empty | Phase::Complete if commits => return Err(ErrorCode::INVALID_TXN_STATE),
            _ => self.hand_out(producer.epoch + 1, at)?,
        }
        if self.phase() == Phase::Open {
            self.conclude(Producer { epoch: producer.epoch + 1, ..producer }, commits, at);
        } else {
            (self.began_ms, self.used_ms) = (at.now_ms, at.now_ms);
            self.set_phase(Phase::Complete);
        }
        (self.previous, self.previous_commits) = (Some(producer), commits);
        Ok(())
    }

    pub fn time_out(&mut self, number: u64, at: Moment) {
        match self.phase() == Phase::Open && self.number == number {
            true if Mutation::TimeoutKeepsEpoch.is_on() => self.conclude(self.producer, false, at),
            true => self.abort(Some(self.producer), at),
            false => {}
        }
    }

    pub fn complete(&mut self, number: u64) {
        if self.phase() == Phase::Decided && self.number == number {
            self.participants.clear();
            self.set_phase(Phase::Complete);
        }
    }

    /// Of the last transaction, also one that had no participant and therefore has no `end`.
    pub fn has_committed(&self) -> bool {
        self.end.is_some_and(|it| it.commits) && (self.previous.is_none() || self.previous_commits)
    }

    /// Whether the id may be forgotten.
    pub fn is_idle(&self) -> bool {
        matches!(self.phase(), Phase::Empty | Phase::Complete)
    }

    /// Fences the producer's epoch. It can get the next one if it is `previous`.
    fn abort(&mut self, previous: Option<Producer>, at: Moment) {
        self.producer.epoch += 1;
        (self.previous, self.previous_commits) = (previous, false);
        self.conclude(self.producer, false, at);
    }

    fn conclude(&mut self, producer: Producer, commits: bool, at: Moment) {
        self.end = Some(End { producer, number: self.number, commits, time_ms: at.now_ms });
        (self.decided_at, self.used_ms) = (at.index, at.now_ms);
        self.set_phase(Phase::Decided);
    }

    /// Gives the producer this epoch, or a new id.
    fn hand_out(&mut self, epoch: i32, at: Moment) -> Result<(), ErrorCode> {
        if epoch < EPOCH_MAX && !self.is_outdated {
            self.producer.epoch = epoch;
            return Ok(());
        }
        let id = at.spare.ok_or(ErrorCode::UNKNOWN_PRODUCER_ID)?;
        (self.producer, self.issued_at, self.is_outdated) =
            (Producer { id, epoch: 0 }, at.index, false);
        Ok(())
    }
}
