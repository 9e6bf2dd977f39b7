//! Request metrics: how many requests of which method ended with which code, and how long they took.
//!
//! ```text
//! gRPC ─→ [metrics] ─→ services ─→ header `grpc-status`, or none for OK ─→ counted
//! ```
//!
//! Every method answers at once or not at all (of streams the beginning counts), so that the headers say it. Alerts look
//! at codes and durations: what is no trouble counts as none.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use metrics::{Counter, Histogram};
use polyraft_service::process::request_threads::Call;
use tonic::Status;

use crate::metric_catalogue::{GRPC_CODES as CODES, REQUEST_METHODS as METHODS};

/// The last of the methods: every one that has no series of its own.
const OTHER: &str = METHODS[METHODS.len() - 1];
/// The code of an unknown outcome.
const UNKNOWN: usize = 2;

/// The code of what is not as it has to be.
const FAILED_PRECONDITION: usize = 9;
/// Methods that wait for other clients: how long says nothing about the node.
const WAITING: [&str; 2] = ["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"];
/// Answers that count as OK, although their codes mean in other calls that the node has failed.
const ANSWERS: [&str; 6] = [
    "mutex: session is expired",
    "election: no leader",
    "election: not leader",
    "\"leader\" field must be provided",
    "etcdserver: requested lease not found",
    "etcdserver: authentication is not enabled",
];

/// Where the metrics go.
#[derive(Debug)]
pub(super) struct RequestMetrics {
    methods: [MethodMetrics; METHODS.len()],
}

#[derive(Debug)]
struct MethodMetrics {
    codes: [Counter; CODES.len()],
    duration: Histogram,
}

impl RequestMetrics {
    /// To the process's recorder.
    pub(super) fn new() -> Arc<Self> {
        let of = |method: &'static str| {
            MethodMetrics {
            codes: CODES.map(|code| {
                metrics::counter!("polyraft_requests_total", "method" => method, "code" => code)
            }),
            duration: metrics::histogram!("polyraft_request_duration_seconds", "method" => method),
        }
        };
        Arc::new(Self { methods: METHODS.map(of) })
    }

    /// A request for `path` begins; the result counts its response.
    pub(super) fn begin(self: Arc<Self>, path: &str) -> impl FnOnce(&Response) + use<> {
        let (method, started) = (method_of(path), Instant::now());
        let timed = (!WAITING.contains(&path)).then(Call::begin);
        move |response| {
            let of_method = &self.methods[method];
            of_method.codes[counted_as(response)].increment(1);
            if timed.is_some() {
                of_method.duration.record(started.elapsed());
            }
        }
    }
}

/// The place in [`METHODS`] of a path such as `/etcdserverpb.KV/Put`.
fn method_of(path: &str) -> usize {
    let name = path.strip_prefix("/etcdserverpb.KV/").unwrap_or(OTHER);
    METHODS.iter().position(|method| *method == name).unwrap_or(METHODS.len() - 1)
}

/// The place in [`CODES`] of what a response says.
pub(super) fn code_of(response: &Response) -> usize {
    let Some(status) = response.headers().get("grpc-status") else {
        return if response.status().is_success() { 0 } else { UNKNOWN };
    };
    let code = status.to_str().ok().and_then(|status| status.parse().ok());
    code.filter(|code| *code < CODES.len()).unwrap_or(UNKNOWN)
}

/// The place in [`CODES`] where a response counts.
fn counted_as(response: &Response) -> usize {
    let code = code_of(response);
    let may_be_answer = matches!(code, UNKNOWN | FAILED_PRECONDITION);
    let status = may_be_answer.then(|| Status::from_header_map(response.headers())).flatten();
    if status.is_some_and(|status| ANSWERS.contains(&status.message())) { 0 } else { code }
}

/// Counts one request.
pub(super) async fn count(
    State(metrics): State<Arc<RequestMetrics>>,
    request: Request,
    next: Next,
) -> Response {
    let counted = metrics.begin(request.uri().path());
    let response = next.run(request).await;
    counted(&response);
    response
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::body::Body;
    use axum::middleware::from_fn_with_state;
    use metrics_exporter_prometheus::PrometheusBuilder;
    use tonic::codegen::Service;

    use super::*;

    /// Goal: alerts stay silent for a healthy Lock and Election service. Method: the metrics after a request that may
    /// wait for others, one that may not, and answers that look like errors.
    #[tokio::test]
    async fn waiting_is_not_slow_and_an_answer_is_no_failure() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let metrics = metrics::with_local_recorder(&recorder, RequestMetrics::new);
        let asked = async |path: &str, message: &'static str| {
            let answer = async move || Status::unknown(message).into_http::<Body>();
            let counted = from_fn_with_state(metrics.clone(), count);
            let mut served: Router = Router::new().fallback(answer).layer(counted);
            let request = Request::builder().uri(path).body(Body::empty()).unwrap();
            served.call(request).await.unwrap();
            let metrics = recorder.handle().render();
            let of = |name: &str| {
                let line = metrics.lines().find(|line| line.starts_with(name));
                line.and_then(|line| line.rsplit(' ').next()).unwrap_or("0").to_owned()
            };
            let failures = r#"polyraft_requests_total{method="other",code="Unknown"}"#;
            let durations = r#"polyraft_request_duration_seconds_count{method="other"}"#;
            format!("{} failed, {} timed", of(failures), of(durations))
        };
        assert_eq!(asked("/v3lockpb.Lock/Lock", "broken").await, "1 failed, 0 timed");
        let leader = "/v3electionpb.Election/Leader";
        assert_eq!(asked(leader, "election: no leader").await, "1 failed, 1 timed");
        assert_eq!(asked(leader, "broken").await, "2 failed, 2 timed");
    }

    #[test]
    fn methods_are_found_by_their_path() {
        let names = ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/Compact", "/x.KV/Put", "/"];
        assert_eq!(names.map(|path| METHODS[method_of(path)]), ["Put", "Compact", OTHER, OTHER]);
    }

    #[test]
    fn codes_are_those_of_the_status() {
        let of = |status: Status| CODES[code_of(&status.into_http())];
        assert_eq!(of(Status::unavailable("no leader")), "Unavailable");
        assert_eq!(of(Status::unauthenticated("who")), "Unauthenticated");
        assert_eq!(CODES[code_of(&Response::default())], "OK");
        let odd = Response::builder().header("grpc-status", "99").body(axum::body::Body::empty());
        assert_eq!(CODES[code_of(&odd.unwrap())], "Unknown");
        let no_grpc = Response::builder().status(404).body(axum::body::Body::empty());
        assert_eq!(CODES[code_of(&no_grpc.unwrap())], "Unknown");
    }
}
