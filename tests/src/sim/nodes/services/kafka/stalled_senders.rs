//! Clients that lose their network in the middle of large requests, and another one that needs the same memory.

use std::rc::Rc;
use std::time::Duration;

use polyraft::NodeId;
use tokio::time::sleep;

use super::link::Link;
use super::{Shared, USER, producer};

/// Together they announce more than a node has for requests of their size.
const SENDERS: usize = 70;
const ANNOUNCED_BYTES: u32 = 2 << 20;
/// A smaller request takes none of that memory.
const SENT_BYTES: usize = 70_000;

/// `node` must be sound.
pub async fn run(shared: Rc<Shared>, node: NodeId) {
    let link = || Link::new(shared.clone(), USER, node);
    let mut senders = Vec::from_iter(std::iter::repeat_with(link).take(SENDERS));
    let half = [&ANNOUNCED_BYTES.to_be_bytes()[..], &[0; SENT_BYTES]].concat();
    senders.iter_mut().for_each(|sender| sender.send_bytes(half.clone().into()));
    sleep(Duration::from_millis(100)).await;
    // It is no batch, so it is refused once it has been read.
    let whole = producer::request(0, vec![0; SENT_BYTES].into());
    let answer = link().call(producer::VERSION, &whole).await;
    assert!(answer.is_some(), "half-sent requests hold up another one on n{node}");
    shared.clients.note("senders stalled", String::new);
}
