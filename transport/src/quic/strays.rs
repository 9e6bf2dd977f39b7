//! Strays: packets of connections that this process never had. Their sender had one with an earlier process at this
//! address, and dials again when that times out.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use quinn::{ConnectionId, ConnectionIdGenerator, EndpointConfig};
use quinn_proto::{HashedConnectionIdGenerator, InvalidCid};

/// Returns a flag that the endpoint sets at the first stray packet.
pub(super) fn watch(config: &mut EndpointConfig) -> Arc<AtomicBool> {
    let seen = Arc::<AtomicBool>::default();
    let flag = seen.clone();
    config.cid_generator(move || {
        Box::new(Ids { inner: HashedConnectionIdGenerator::new(), seen: seen.clone() })
    });
    flag
}

/// quinn's default generator, which is asked about the id of each packet that belongs to no connection.
struct Ids {
    inner: HashedConnectionIdGenerator,
    seen: Arc<AtomicBool>,
}

impl ConnectionIdGenerator for Ids {
    fn generate_cid(&mut self) -> ConnectionId {
        self.inner.generate_cid()
    }

    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        self.inner.validate(id).inspect_err(|_| self.seen.store(true, Relaxed))
    }

    fn cid_len(&self) -> usize {
        self.inner.cid_len()
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        self.inner.cid_lifetime()
    }
}
