//! A producer of one partition, with up to five batches in flight.
//!
//! After a refusal it waits for the other answers, pauses, looks the leader up, and sends all open batches again in their order.
//! An idempotent one takes a new id now and then, so that first batches meet faults too.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest, ProduceResponse};
use tokio::time::{Instant, sleep, timeout_at};

use super::link::{Link, topic};
use super::records::Record;
use super::{Shared, USER, is_retried};
use crate::sim::nodes::services::clients::{Client, REQUEST_TIMEOUT, RETRY_PAUSE};

pub const VERSION: i16 = 9;
const IN_FLIGHT_MAX: usize = 5;
/// Batches of one id.
const BATCHES_PER_ID: u32 = 20;
/// For the node's wait. Shorter than the client's own.
const TIMEOUT_MS: i32 = 3_000;

struct Producer {
    shared: Rc<Shared>,
    client: Client,
    link: Link,
    /// -1 without idempotence.
    id: i64,
    /// The records from the oldest that is not acknowledged on, and whether each is.
    open: VecDeque<(Record, bool)>,
    /// Those that are sent and not answered, and when the client gives each up.
    in_flight: VecDeque<(Record, Instant)>,
    next: Record,
}

pub(super) async fn run(shared: Rc<Shared>, client: Client) {
    let link = Link::new(shared.clone(), USER, shared.clients.any_node());
    let (next, (open, in_flight)) =
        (Record { producer: client.number, number: 0 }, Default::default());
    let mut producer = Producer { shared, client, link, id: -1, open, in_flight, next };
    while !producer.open.is_empty() || !producer.shared.clients.is_ending() {
        if producer.attempt().await.is_none() {
            producer.in_flight.clear();
            sleep(RETRY_PAUSE).await;
        }
    }
}

pub async fn new_id(link: &mut Link) -> Option<i64> {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    Some(link.call(4, &request).await.filter(|it| it.error_code == 0)?.producer_id.0)
}

pub fn request(partition: i32, batch: Bytes) -> ProduceRequest {
    let data =
        vec![PartitionProduceData::default().with_index(partition).with_records(Some(batch))];
    let topics = vec![TopicProduceData::default().with_name(topic()).with_partition_data(data)];
    ProduceRequest::default().with_acks(-1).with_timeout_ms(TIMEOUT_MS).with_topic_data(topics)
}

impl Producer {
    /// Sends until something fails, or all batches of its id are acknowledged.
    async fn attempt(&mut self) -> Option<()> {
        if self.next.is_idempotent() && self.id < 0 {
            self.id = new_id(&mut self.link).await?;
        }
        self.link.find_leader(self.next.partition()).await?;
        let again = self.open.iter().filter(|(_, is_acknowledged)| !is_acknowledged);
        for record in Vec::from_iter(again.map(|(record, _)| *record)) {
            self.send(record);
        }
        let (mut due, mut is_last_made) = (Instant::now(), self.is_last_made());
        loop {
            let may_make = self.link.is_routed && self.open.len() < IN_FLIGHT_MAX && !is_last_made;
            if may_make && Instant::now() >= due {
                self.make();
                is_last_made = self.next.number.is_multiple_of(BATCHES_PER_ID);
                // Some come in bursts, so that several are in flight.
                let pause = self.shared.clients.below(600).saturating_sub(200);
                due = Instant::now() + Duration::from_millis(pause);
            } else if let Some((_, given_up)) = self.in_flight.front().copied() {
                let until = if may_make { due.min(given_up) } else { given_up };
                match timeout_at(until, self.link.receive::<ProduceRequest>(VERSION)).await {
                    Ok(Some(answer)) => self.on_answer(&answer),
                    Err(_) if until < given_up => {}
                    Ok(None) | Err(_) => {
                        self.link.abandon();
                        return None;
                    }
                }
            } else if may_make {
                tokio::time::sleep_until(due).await;
            } else {
                return self.open.is_empty().then(|| self.id = -1);
            }
        }
    }

    fn is_last_made(&self) -> bool {
        !self.open.is_empty() && self.next.number.is_multiple_of(BATCHES_PER_ID)
    }

    fn make(&mut self) {
        self.open.push_back((self.next, false));
        self.send(self.next);
        self.next.number += 1;
    }

    fn send(&mut self, record: Record) {
        let sequence = if self.id < 0 { -1 } else { (record.number % BATCHES_PER_ID) as i32 };
        self.link.send(VERSION, &request(record.partition(), record.batch(self.id, sequence)));
        self.in_flight.push_back((record, Instant::now() + REQUEST_TIMEOUT));
    }

    fn on_answer(&mut self, answer: &ProduceResponse) {
        let answer = &answer.responses[0].partition_responses[0];
        let (record, _) = self.in_flight.pop_front().expect("it was waited for");
        let at = self.open.iter().position(|(open, _)| *open == record).expect("it is open");
        if answer.error_code != 0 {
            // A client retries this only behind an earlier batch that has failed.
            let is_behind =
                answer.error_code == ResponseError::OutOfOrderSequenceNumber.code() && at > 0;
            assert!(is_behind || is_retried(answer.error_code), "{record:?} fails: {answer:?}");
            self.shared.clients.note("refused", || format!("{record:?}: {answer:?}"));
            self.link.is_routed = false;
            return;
        }
        self.shared.told.borrow_mut().note(answer.base_offset, record);
        self.shared.clients.step(self.client, || format!("{record:?} at {}", answer.base_offset));
        self.open[at].1 = true;
        while self.open.front().is_some_and(|(_, is_acknowledged)| *is_acknowledged) {
            self.open.pop_front();
        }
    }
}
