//! Servers that run already, as the target of a benchmark: etcd's, or polyraft's.
//!
//! Each caller puts and reads keys of its own. The keys are deleted afterwards; their history stays until it is compacted.

use std::time::Duration;

use polyraft_api::proto::etcdserverpb::request_op::Request;
use polyraft_api::proto::etcdserverpb::{DeleteRangeRequest, RequestOp, TxnRequest};
use polyraft_chaos::endpoint::KeyspaceEndpoint;
use tonic::transport::Endpoint;

use super::error::BenchError;

/// Longest that one call may take.
pub(super) const CALL_MAX: Duration = Duration::from_secs(10);
/// What every key begins with.
pub(super) const KEY_PREFIX: &str = "polyraft-bench/";
/// What follows all of them.
const KEY_END: &str = "polyraft-bench0";
/// Connections at most; callers share them.
const CONNECTIONS_MAX: usize = 32;
/// The keyspace that polyraft gives to clients that name none. etcd does not read it.
const KEYSPACE: &str = "default";

/// Connections to the servers at `addresses`, spread over them.
///
/// # Errors
/// An address is no URL of plain HTTP, or nobody listens there.
pub(super) async fn connect(
    addresses: &[String],
    callers: u64,
) -> Result<Vec<KeyspaceEndpoint>, BenchError> {
    let count = usize::try_from(callers).unwrap_or(usize::MAX).min(CONNECTIONS_MAX);
    let mut connections = Vec::new();
    for address in addresses.iter().cycle().take(count.max(addresses.len())) {
        let shown =
            address.rsplit_once('@').map_or(address.clone(), |(_, host)| format!("***@{host}"));
        let server = || BenchError::Server { address: shown.clone(), source: None };
        if !address.starts_with("http://") {
            return Err(server());
        }
        let endpoint = Endpoint::from_shared(address.clone()).map_err(|_| server())?;
        let connection = endpoint.tcp_nodelay(true).connect_timeout(CALL_MAX).connect().await;
        let connection = connection
            .map_err(|error| BenchError::Server { address: shown, source: Some(error) })?;
        connections.push(KeyspaceEndpoint::new(0, &connection, KEYSPACE));
    }
    Ok(connections)
}

/// Deletes every key that callers put.
///
/// # Errors
/// The server's.
pub(super) async fn clean_up(server: &mut KeyspaceEndpoint) -> Result<(), tonic::Status> {
    let (key, range_end) = (KEY_PREFIX.into(), KEY_END.into());
    let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
    let delete = RequestOp { request: Some(Request::RequestDeleteRange(delete)) };
    let txn = TxnRequest { success: vec![delete], ..TxnRequest::default() };
    server.txn(txn, CALL_MAX).await.map(drop)
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn a_password_is_not_shown() {
        let refused = super::connect(&["ftp://user:secret@node".into()], 1).await.err().unwrap();
        assert!(refused.to_string().starts_with("cannot use ***@node,"), "{refused}");
    }
}
