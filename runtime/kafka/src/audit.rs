//! The audit log's lines for the changes that Kafka's clients ask for.
//!
//! Promise: every item that was changed, or may have been, is named before the client gets its answer. A request adds one line
//! for each other error.
//! Not here: records, members and committed offsets, which are not audited; what each request says (`items`).

mod items;

use std::collections::BTreeMap;

use axum::http::StatusCode;
use polyraft_service::access::AuditedCall;

use crate::cluster::Cluster;
use crate::protocol::{ApiKey, ErrorCode, Request};
use crate::security::Caller;

/// Of the items in one line, unless a single one is longer.
const LINE_BYTES_MAX: usize = 8 << 10;

/// One thing that a request changes, in words, and how that has ended.
pub type Item = (String, ErrorCode);

/// A request that changes something.
pub trait Audited: Request + Clone {
    /// Without secrets. None if it only validates. They are made one by one, since most of a refused request's are dropped.
    fn items<'a>(&'a self, response: &'a Self::Response) -> impl Iterator<Item = Item>;
}

/// Runs `handler`, and writes down what it has done.
pub async fn around<R: Audited, F: Future<Output = R::Response>>(
    cluster: &Cluster,
    caller: &Caller,
    request: R,
    handler: impl FnOnce(R) -> F,
) -> R::Response {
    let response = handler(request.clone()).await;
    let lines = lines(request.items(&response));
    write(cluster, caller, R::KEY, lines).await;
    response
}

/// Writes down what another request has done on its way.
pub async fn note(cluster: &Cluster, caller: &Caller, key: ApiKey, done: String) {
    write(cluster, caller, key, vec![(ErrorCode::NONE, done)]).await;
}

async fn write(cluster: &Cluster, caller: &Caller, key: ApiKey, lines: Vec<(ErrorCode, String)>) {
    let path = format!("/kafka/{}", key.name());
    for (code, request) in lines {
        let (peer, user, status) = (Some(caller.peer), caller.user.as_deref(), status_of(code));
        cluster
            .access
            .note_call(AuditedCall { peer, user, path: &path, request: &request, status })
            .await;
    }
}

fn lines(items: impl Iterator<Item = Item>) -> Vec<(ErrorCode, String)> {
    let mut by_code = BTreeMap::<i16, (Vec<String>, usize)>::new();
    for (item, code) in items {
        let (lines, left_out) = by_code.entry(code.0).or_default();
        let may_be_done = matches!(code, ErrorCode::NONE | ErrorCode::REQUEST_TIMED_OUT);
        match lines.last_mut() {
            Some(line) if line.len() + item.len() < LINE_BYTES_MAX => line.extend(["; ", &item]),
            Some(_) if !may_be_done => *left_out += 1,
            _ => lines.push(item),
        }
    }
    let mut all = Vec::new();
    for (code, (lines, left_out)) in by_code {
        let code = ErrorCode(code);
        let error = if code == ErrorCode::NONE { String::new() } else { format!("{code}: ") };
        let more = if left_out == 0 { String::new() } else { format!("; and {left_out} more") };
        all.extend(lines.into_iter().map(|line| (code, format!("{error}{line}{more}"))));
    }
    all
}

fn status_of(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::NONE => StatusCode::OK,
        ErrorCode::TOPIC_AUTHORIZATION_FAILED
        | ErrorCode::GROUP_AUTHORIZATION_FAILED
        | ErrorCode::CLUSTER_AUTHORIZATION_FAILED => StatusCode::FORBIDDEN,
        ErrorCode::REQUEST_TIMED_OUT => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::CONFLICT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_that_is_done_is_named_and_refusals_take_one_line() {
        let items = |code| (0..10_000).map(move |number| (format!("topic {number}"), code));
        let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
        let mut lines = lines(items(ErrorCode::NONE).chain(items(denied)));
        let (code, refused) = lines.pop().unwrap();
        assert!(code == denied && refused.starts_with("TOPIC_AUTHORIZATION_FAILED: topic 0; "));
        assert!(refused.ends_with(" more") && refused.len() < 2 * LINE_BYTES_MAX, "{refused}");
        assert!(lines.iter().all(|(code, _)| *code == ErrorCode::NONE));
        assert_eq!(lines.iter().flat_map(|(_, line)| line.split("; ")).count(), 10_000);
    }
}
