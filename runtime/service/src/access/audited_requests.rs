//! From a request of the admin interface to its line in the audit log.
//!
//! Promise: a change has its line even if its caller leaves before the answer. A body is written down only for a route that asks
//! for it, and only once its caller is allowed.

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, FromRequest, Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};

use super::Access;
use super::audit_log::{AuditRecord, caller_left};

/// Where the layer of a route leaves the body for the layer around all routes.
#[derive(Clone, Default)]
struct AuditedBody(Arc<OnceLock<String>>);

/// Writes its record when it is dropped, unless that was taken.
struct Unanswered {
    access: Access,
    body: AuditedBody,
    record: Option<AuditRecord>,
}

/// The same routes, whose bodies go into the audit log. These must hold no secret and no data.
pub fn with_audited_bodies<S: Clone + Send + Sync + 'static>(routes: Router<S>) -> Router<S> {
    routes.route_layer(middleware::from_fn(keep_body))
}

pub(super) async fn audit(
    State(access): State<Access>,
    mut request: Request,
    next: Next,
) -> Response {
    let peer = request.extensions().get().map(|ConnectInfo(peer): &ConnectInfo<_>| *peer);
    let role = access.role_of(request.headers());
    let asked = (request.method(), request.uri().path());
    let mut record = AuditRecord::new(peer, role, asked, caller_left());
    record.user = access.shows_backup_token(request.headers()).then(|| "backup".to_owned());
    let body = AuditedBody::default();
    request.extensions_mut().insert(body.clone());
    let mut unanswered = Unanswered { access, body, record: Some(record) };
    let response = next.run(request).await;
    if let Some(record) = unanswered.take(response.status()) {
        unanswered.access.inner.audit.write(record).await;
    }
    response
}

async fn keep_body(request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    // With the head, which has the route's limit on a body's size.
    let bytes = match Bytes::from_request(Request::from_parts(head.clone(), body), &()).await {
        Ok(bytes) => bytes,
        Err(refusal) => return refusal.into_response(),
    };
    if let Some(AuditedBody(kept)) = head.extensions.get() {
        // Without its spaces, which could push the rest past the end of a line.
        let json = serde_json::from_slice::<serde_json::Value>(&bytes).map(|it| it.to_string());
        kept.get_or_init(|| json.unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into()));
    }
    next.run(Request::from_parts(head, Body::from(bytes))).await
}

impl Unanswered {
    /// The record with this status, if it is due.
    fn take(&mut self, status: StatusCode) -> Option<AuditRecord> {
        let record = self.record.take()?.answered(status);
        let body = self.body.0.get().map(String::as_str).unwrap_or_default();
        record.is_due().then(|| record.with_request(body))
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        if let Some(record) = self.take(caller_left()) {
            self.access.inner.audit.append(&record);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::routing::post;
    use serde_json::{Value, json};
    use tower_service::Service as _;

    use super::*;
    use crate::access::AdminAccessConfig;

    #[tokio::test]
    async fn a_line_has_the_body_of_a_route_that_asks_for_it_even_if_the_caller_leaves() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("audit");
        let config = AdminAccessConfig { audit_file: Some(file.clone()), ..Default::default() };
        let access = Access::load(&config, ([127, 0, 0, 1], 1).into(), None).unwrap();
        let told = Router::new().route("/hangs", post(std::future::pending::<()>));
        let routes = with_audited_bodies(told).route("/secret", post(async |_: String| ()));
        let mut routes = access.audited(routes);
        let body = format!("{{{}\"name\": \"billing\"}}", " ".repeat(100_000));
        let request = |path| Request::post(path).body(Body::from(body.clone())).unwrap();

        let hangs = routes.call(request("/hangs"));
        assert!(tokio::time::timeout(Duration::from_millis(50), hangs).await.is_err());
        routes.call(request("/secret")).await.unwrap();

        let lines = loop {
            let text = std::fs::read_to_string(&file).unwrap();
            if text.matches('\n').count() == 2 {
                break text;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        };
        let told = |line| {
            let line: Value = serde_json::from_str(line).unwrap();
            json!([line["path"], line["outcome"], line["request"]])
        };
        let expected = [
            json!(["/hangs", "unknown", r#"{"name":"billing"}"#]),
            json!(["/secret", "done", null]),
        ];
        assert_eq!(Vec::from_iter(lines.lines().map(told)), expected);
    }
}
