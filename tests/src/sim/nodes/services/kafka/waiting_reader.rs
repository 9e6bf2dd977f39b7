//! A reader that waits at a partition's end on one node when its fault begins. It leaves only if that node refuses it.

use std::rc::Rc;
use std::time::Duration;

use polyraft::NodeId;
use tokio::time::{Instant, sleep};

use super::link::Link;
use super::{Shared, USER, records};
use crate::sim::nodes::services::SETTLE_TIMEOUTS;
use crate::sim::nodes::services::clients::RETRY_PAUSE;

/// Ends with the next record.
pub async fn run(shared: Rc<Shared>, node: NodeId, partition: i32) {
    // For the acknowledgements that are under way.
    sleep(2 * shared.clients.latency).await;
    let end = || shared.told.borrow().end(partition);
    let offset = end();
    let mut link = Link::new(shared.clone(), USER, node);
    link.go_to(node);
    let mut current_at = Instant::now();
    while records::fetch(&mut link, partition, offset).await.is_none_or(|(it, _)| it.is_empty()) {
        if end() == offset {
            current_at = Instant::now();
        }
        assert!(
            current_at.elapsed() < Duration::from_secs(SETTLE_TIMEOUTS),
            "n{node} keeps a reader from new records"
        );
        sleep(RETRY_PAUSE).await;
    }
}
