//! A series of new idempotent producers with stale metadata. They send to one node, even while another one leads.
//!
//! Each sends two batches in their order, until both are acknowledged. So a node may become the leader between the two.

use std::rc::Rc;

use polyraft::NodeId;

use super::link::Link;
use super::producer::{self, VERSION};
use super::records::Record;
use super::{PRODUCERS, Shared, USER};

pub async fn run(shared: Rc<Shared>, node: NodeId) {
    let mut link = Link::new(shared.clone(), USER, node);
    let mut first = Record { producer: PRODUCERS + 2 * node.get() as u8, number: 0 };
    let mut id = None;
    while !shared.clients.is_ending() {
        link.go_to(node);
        match id {
            None => id = producer::new_id(&mut link).await,
            Some(known) if send_both(&shared, &mut link, known, first).await == Some(true) => {
                shared.clients.note("new producer", || known.to_string());
                first.number += 2;
                id = None;
            }
            Some(_) => {}
        }
        shared.clients.pause_up_to(1_000).await;
    }
}

/// Whether both are acknowledged; `None` if the connection has ended.
async fn send_both(shared: &Shared, link: &mut Link, id: i64, first: Record) -> Option<bool> {
    let mut are_stored = true;
    for sequence in 0..2 {
        let record = Record { number: first.number + sequence, ..first };
        let request = producer::request(record.partition(), record.batch(id, sequence as i32));
        let answer = link.call(VERSION, &request).await?;
        match &answer.responses[0].partition_responses[0] {
            stored if stored.error_code == 0 => {
                shared.told.borrow_mut().note(stored.base_offset, record);
            }
            _ => are_stored = false,
        }
        shared.clients.pause_up_to(2_000).await;
    }
    Some(are_stored)
}
