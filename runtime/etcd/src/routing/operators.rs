//! Operators: who may change the cluster's nodes by etcd's calls.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use polyraft_service::access::Access;

/// The keyspace whose users may change the cluster's nodes, and where that is written down.
#[derive(Clone)]
pub(crate) struct Operators {
    pub keyspace: Arc<str>,
    pub access: Access,
    /// Members that this node was told are learners, and whose promotion it has not confirmed yet.
    pub learners: Arc<Mutex<BTreeSet<u64>>>,
}

impl Operators {
    pub fn new(keyspace: Arc<str>, access: Access) -> Self {
        Self { keyspace, access, learners: Arc::default() }
    }
}
