//! Factory permits: limit how many of the user's factories run at once, since each may block a worker.
//!
//! Promise: they take half of the workers at most, and those of one kind three quarters of that.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use tokio::sync::Semaphore;

#[derive(Default)]
pub(crate) struct FactoryPermits {
    of_node: OnceLock<Arc<Semaphore>>,
    by_kind: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

impl FactoryPermits {
    /// A factory of `kind` may run while the result is held. The node has `threads` workers at most.
    pub async fn take(&self, kind: &str, threads: usize) -> impl Send + use<> {
        let count = (threads / 2).clamp(1, Semaphore::MAX_PERMITS);
        let of_node = self.of_node.get_or_init(|| Arc::new(Semaphore::new(count))).clone();
        let of_kind = {
            let mut by_kind = self.by_kind.lock().unwrap_or_else(PoisonError::into_inner);
            let new = || Arc::new(Semaphore::new(count - count / 4));
            by_kind.entry(kind.to_owned()).or_insert_with(new).clone()
        };
        (of_kind.acquire_owned().await, of_node.acquire_owned().await)
    }
}
