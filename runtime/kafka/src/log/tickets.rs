//! Tickets: which transaction each batch of a Produce belongs to.
//!
//! Promise: a request asks the coordinator once at most, and not for a partition in which its transaction is open.

use std::collections::BTreeMap;

use polyraft::{Registry, Topic};
use polyraft_service::mutation::may_pause;

use super::Logs;
use super::produce::refusal;
use crate::participant::{PartitionId, Producer, Ticket};
use crate::protocol::ErrorCode;
use crate::protocol::produce::ProduceRequest;
use crate::records::{BatchHeader, Invalid};
use crate::security::{Caller, Resource, Right};

/// From this version on, a Produce adds its partitions to its transaction. Source: KIP-890.
pub const ADDS_PARTITIONS: i16 = 12;
/// From this one on, clients know `TRANSACTION_ABORTABLE`.
const WITH_ABORTABLE: i16 = 11;

/// Those of one request.
#[derive(Default)]
pub struct Tickets(BTreeMap<PartitionId, Result<Ticket, ErrorCode>>);

fn producer_of(header: &BatchHeader) -> Producer {
    Producer::new(header.producer_id, header.producer_epoch)
}

impl Logs {
    /// For the transactional batches of `request` whose partitions are led here.
    pub(super) async fn tickets(
        &self,
        caller: &Caller,
        version: i16,
        request: &ProduceRequest,
        registry: &Registry,
    ) -> Tickets {
        let Some(id) = &request.transactional_id else { return Tickets::default() };
        let (mut tickets, mut unknown, mut first) = (BTreeMap::new(), Vec::new(), None);
        for data in request
            .topic_data
            .iter()
            .filter(|it| caller.may(Right::Write, Resource::Topic(&it.name)))
        {
            let Some(topic) = registry.topic(&data.name) else { continue };
            for sent in &data.partition_data {
                let header = sent.records.as_deref().and_then(BatchHeader::parse);
                let Some(header) = header.filter(BatchHeader::is_transactional) else { continue };
                let Ok(replica) = self.leader(topic, sent.index, -1) else { continue };
                let (partition, producer) =
                    (id_of(topic, sent.index), *first.get_or_insert(producer_of(&header)));
                let lost_until = replica.tail.summary().lost_until;
                let open = replica.tail.open().ticket_of(producer, lost_until);
                match open.filter(|it| it.transactional_id == *id) {
                    Some(ticket) => drop(tickets.insert(partition, Ok(ticket))),
                    None => unknown.push(partition),
                }
            }
        }
        if let Some(producer) = first.filter(|_| !unknown.is_empty()) {
            let confirmed =
                self.transactions.tickets(id, producer, &unknown, version >= ADDS_PARTITIONS);
            tickets.extend(unknown.iter().copied().zip(Box::pin(confirmed).await));
        }
        may_pause().await;
        Tickets(tickets)
    }
}

fn id_of(topic: &Topic, index: i32) -> PartitionId {
    PartitionId::new(topic.id().get(), index as u32)
}

impl Tickets {
    /// `None` for a batch outside of transactions.
    pub fn of(
        &self,
        (topic, index): (&Topic, i32),
        header: &BatchHeader,
        version: i16,
    ) -> Result<Option<&Ticket>, Invalid> {
        use ErrorCode as E;
        if !header.is_transactional() {
            return Ok(None);
        }
        let (code, why) = match self.0.get(&id_of(topic, index)) {
            Some(Ok(ticket)) if ticket.producer == producer_of(header) => return Ok(Some(ticket)),
            Some(Ok(_)) => {
                (E::INVALID_RECORD, "the batches of a request must have one producer id and epoch")
            }
            None => (E::NOT_LEADER_OR_FOLLOWER, ""),
            Some(Err(E::PRODUCER_FENCED)) => (
                E::INVALID_PRODUCER_EPOCH,
                "the transaction has timed out, or a newer producer has its id",
            ),
            Some(Err(E::INVALID_PRODUCER_ID_MAPPING)) => (
                E::INVALID_PRODUCER_ID_MAPPING,
                "the transactional id has expired, or has another producer",
            ),
            Some(Err(E::INVALID_TXN_STATE)) => (
                if version >= WITH_ABORTABLE {
                    E::TRANSACTION_ABORTABLE
                } else {
                    E::INVALID_TXN_STATE
                },
                "the partition is in no open transaction of this producer",
            ),
            Some(Err(E::POLICY_VIOLATION)) => {
                (E::POLICY_VIOLATION, "a transaction may have 4,096 partitions")
            }
            Some(Err(E::INVALID_REQUEST)) => {
                (E::INVALID_REQUEST, "a transactional id has 1 to 512 bytes")
            }
            Some(Err(_)) => (
                E::NOT_ENOUGH_REPLICAS,
                "the transaction's coordinator does not answer, or still ends the one before",
            ),
        };
        Err(refusal(code, why))
    }
}
