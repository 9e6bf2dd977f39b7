//! Registry calls: the requests of this node's registry client that wait for a peer's answer.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use polyraft_core::wire::registry_wire::RegistryBody;
use tokio::sync::oneshot;

/// Requests about the registry that peers have not answered yet.
#[derive(Debug, Default)]
pub struct RegistryCalls {
    calls: Mutex<Calls>,
    /// Held while this node bootstraps the registry.
    pub(crate) bootstrap: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
pub(crate) struct Calls {
    pub last: u64,
    pub waiting: BTreeMap<u64, oneshot::Sender<RegistryBody>>,
    /// Grows each time that one of the nodes with a replica of the registry did not help: then it is the next
    /// one's turn.
    pub turn: usize,
}

impl RegistryCalls {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A peer answers.
    pub(crate) fn answered(&self, request: u64, body: RegistryBody) {
        let waiting = self.lock().waiting.remove(&request);
        // An Err means that the caller has stopped waiting.
        let _ = waiting.map(|waiting| waiting.send(body));
    }
}
