//! What traces say about etcd's calls.

use axum::http::HeaderMap;
use axum::response::Response;
use polyraft_api::etcd_words::{DEFAULT_KEYSPACE, KEYSPACE_METADATA};
use polyraft_service::otlp::TracedApi;

use super::request_metrics;

/// Requests outside of what is served share a name: clients choose paths.
const OTHER: &str = "other";
const SERVED: &str = "etcdserverpb.";

#[derive(Debug)]
pub(super) struct TracedCalls;

impl TracedApi for TracedCalls {
    /// The method of a path such as `/etcdserverpb.KV/Put`.
    fn name_of<'a>(&self, path: &'a str) -> &'a str {
        let method = path.strip_prefix('/').filter(|method| method.starts_with(SERVED));
        method.unwrap_or(OTHER)
    }

    fn keyspace_of<'a>(&self, headers: &'a HeaderMap) -> &'a str {
        let named = headers.get(KEYSPACE_METADATA).and_then(|name| name.to_str().ok());
        named.unwrap_or(DEFAULT_KEYSPACE)
    }

    fn code_of(&self, response: &Response) -> usize {
        request_metrics::code_of(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_clients_choose_share_a_name() {
        let names = ["/etcdserverpb.KV/Put", "/x/etcdserverpb.KV/Put", "", "/"]
            .map(|path| TracedCalls.name_of(path));
        assert_eq!(names, ["etcdserverpb.KV/Put", OTHER, OTHER, OTHER]);
    }
}
