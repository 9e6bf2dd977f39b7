//! Transactions: one decision for many partitions.
//!
//! ```text
//! request → calls ─hash of the transactional id→ a partition of __transaction_state: `machine` decides
//!                                                  └ its leader's `duty` ─End→ each participant ─→ complete
//! a participant's leader ─`resolver`→ asks about what is open for long
//! ```
//!
//! Promise: an answer that says "aborted" or "committed" is true, and an unknown outcome gets a code that clients retry.
//! Not here: what participants do (`participant`). `docs/transactions.md` has the decisions.

mod calls;
mod commands;
mod duty;
mod inspection;
mod late_ends;
mod machine;
mod markers;
mod offsets;
mod resolver;
mod row;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use polyraft::{GroupHandle, Role};
use prost::Message;
use tokio::time::{Instant, sleep};

pub use self::calls::RAISES_EPOCH;
use self::commands::{Change, Command, Outcome, Page, Question};
pub use self::duty::coordinate;
pub use self::late_ends::LateEnds;
pub use self::machine::TransactionsMachine;
pub use self::offsets::txn_offset_commit;
pub use self::resolver::Resolver;
use self::row::{Phase, Row};
use crate::cluster::{Cluster, TRANSACTIONS_PARTITIONS as PARTITIONS, WITH_TRANSACTIONS};
use crate::participant::{PartitionId, Producer, Ticket};
use crate::protocol::ErrorCode;
use crate::security::{Caller, Operation, Resource};

/// The longest transactional id.
pub const ID_BYTES_MAX: usize = 512;
/// Of one proposal or read. The client then asks again, which is safe.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Longest that a request waits until the transaction before its own is complete.
const COMPLETION_WAIT_MAX: Duration = Duration::from_secs(1);
/// Between two looks at that: the first time, and at most.
const COMPLETION_POLL: (Duration, Duration) =
    (Duration::from_millis(1), Duration::from_millis(100));

/// The way to the coordinators, from any node.
#[derive(Clone)]
pub struct Transactions {
    cluster: Arc<Cluster>,
}

/// The partition of a transactional id: its CRC-32C, modulo 16.
fn partition_of(id: &str) -> u32 {
    crc_fast::crc32_iscsi(id.as_bytes()) % PARTITIONS
}

/// The same for an id of a client.
pub fn checked_partition_of(id: &str) -> Result<u32, ErrorCode> {
    let is_valid = (1..=ID_BYTES_MAX).contains(&id.len());
    is_valid.then(|| partition_of(id)).ok_or(ErrorCode::INVALID_REQUEST)
}

impl Transactions {
    pub fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster }
    }

    /// Why the caller may not do this with a transactional id, if it may not.
    pub fn check_may(
        &self,
        caller: &Caller,
        operation: impl Into<Operation>,
        id: &str,
    ) -> Result<(), String> {
        if !caller.may(operation, Resource::TransactionalId(id)) {
            return Err("the user has no grant on this transactional id".into());
        }
        match self.cluster.version() {
            WITH_TRANSACTIONS.. => Ok(()),
            version => Err(format!(
                "transactions need cluster version {WITH_TRANSACTIONS}; the cluster has {version}"
            )),
        }
    }

    /// For each of some `participants`, the open transaction of `producer` that has it. With `adds` they are added, which may open one.
    pub async fn tickets(
        &self,
        id: &str,
        producer: Producer,
        participants: &[PartitionId],
        adds: bool,
    ) -> Vec<Result<Ticket, ErrorCode>> {
        let ticket = |number| Ticket { transactional_id: id.to_owned(), producer, number };
        let found = async {
            let group = self.group_of(id)?;
            if adds {
                let number = self.add(&group, id, producer, participants.to_vec()).await?;
                return Ok(vec![Ok(ticket(number)); participants.len()]);
            }
            let row = row_of(&group, id).await?.ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
            row.check(producer)?;
            let has = |it| row.phase() == Phase::Open && row.participants.binary_search(it).is_ok();
            let of = |it| has(it).then(|| ticket(row.number)).ok_or(ErrorCode::INVALID_TXN_STATE);
            Ok(participants.iter().map(of).collect())
        };
        found.await.unwrap_or_else(|code| vec![Err(code); participants.len()])
    }

    /// The end of the id's last transaction, if that is decided.
    #[cfg(feature = "simulation")]
    pub async fn last_end(&self, id: &str) -> Option<crate::participant::End> {
        row_of(&self.group_of(id).ok()?, id).await.ok()??.end
    }

    /// Returns the transaction's number.
    async fn add(
        &self,
        group: &GroupHandle,
        id: &str,
        producer: Producer,
        participants: Vec<PartitionId>,
    ) -> Result<u64, ErrorCode> {
        if participants.len() > row::PARTICIPANTS_MAX {
            return Err(ErrorCode::POLICY_VIOLATION);
        }
        let added = self.change(group, id, Change::Add(commands::Add { producer, participants }));
        Ok(added.await?.number)
    }

    /// Has the coordinator make a change. It gets a new producer id if it needs one, and time to complete the transaction before.
    async fn change(
        &self,
        group: &GroupHandle,
        id: &str,
        change: Change,
    ) -> Result<Outcome, ErrorCode> {
        let mut command = Command { id: id.to_owned(), change: Some(change), ..Command::default() };
        let until = Instant::now() + COMPLETION_WAIT_MAX;
        loop {
            command.now_ms = self.cluster.now_ms();
            let outcome = propose(group, &command).await?;
            match ErrorCode(outcome.error as i16) {
                ErrorCode::NONE => return Ok(outcome),
                ErrorCode::UNKNOWN_PRODUCER_ID if command.spare.is_none() => {
                    let spare = self.cluster.producer_id().await;
                    command.spare =
                        Some(spare.map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?);
                }
                ErrorCode::CONCURRENT_TRANSACTIONS => await_completion(group, id, until).await?,
                code => return Err(code),
            }
        }
    }

    fn group(&self, index: u32) -> Option<GroupHandle> {
        let group =
            self.cluster.node.partition(&self.cluster.existing_transactions_topic()?, index)?;
        Some(group.with_deadline(ANSWER_MAX))
    }

    fn group_of(&self, id: &str) -> Result<GroupHandle, ErrorCode> {
        self.group(checked_partition_of(id)?).ok_or(ErrorCode::NOT_COORDINATOR)
    }

    /// That of a client's own request, which Kafka's clients send to the leader.
    fn coordinator_of(
        &self,
        caller: &Caller,
        operation: Operation,
        id: &str,
    ) -> Result<GroupHandle, ErrorCode> {
        self.check_may(caller, operation, id)
            .map_err(|_| ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)?;
        Some(self.group_of(id)?).filter(is_led_here).ok_or(ErrorCode::NOT_COORDINATOR)
    }
}

fn is_led_here(group: &GroupHandle) -> bool {
    group.is_here() && group.status().role == Role::Leader
}

async fn propose(group: &GroupHandle, command: &Command) -> Result<Outcome, ErrorCode> {
    let applied =
        group.propose(command.encode_to_vec()).await.map_err(|_| ErrorCode::NOT_COORDINATOR)?;
    Outcome::decode(&applied.response.body()[..]).map_err(|_| ErrorCode::NOT_COORDINATOR)
}

/// A linearizable read.
async fn ask(group: &GroupHandle, question: Question) -> Result<Page, ErrorCode> {
    let page = group.read(question.encoded()).await.map_err(|_| ErrorCode::NOT_COORDINATOR)?;
    Page::decode(page).map_err(|_| ErrorCode::NOT_COORDINATOR)
}

async fn row_of(group: &GroupHandle, id: &str) -> Result<Option<Row>, ErrorCode> {
    Ok(ask(group, Question::One(id.to_owned())).await?.rows.pop().map(|it| it.row))
}

async fn await_completion(group: &GroupHandle, id: &str, until: Instant) -> Result<(), ErrorCode> {
    let mut pause = COMPLETION_POLL.0;
    while Instant::now() < until {
        if row_of(group, id).await?.is_none_or(|row| row.phase() != Phase::Decided) {
            return Ok(());
        }
        sleep(pause).await;
        pause = COMPLETION_POLL.1.min(pause + pause / 2);
    }
    Err(ErrorCode::CONCURRENT_TRANSACTIONS)
}
