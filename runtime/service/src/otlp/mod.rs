//! Traces to an OpenTelemetry collector, with the feature `otlp`; without it, configuring them logs a warning.

#[cfg(feature = "otlp")]
mod exporter;
#[cfg(not(feature = "otlp"))]
mod left_out;

use axum::http::HeaderMap;
use axum::response::Response;

#[cfg(feature = "otlp")]
pub use self::exporter::{Otlp, OtlpError};
#[cfg(not(feature = "otlp"))]
pub use self::left_out::{Otlp, OtlpError};

/// What the span of a request says about a service's gRPC call.
pub trait TracedApi: std::fmt::Debug + Sync {
    /// The name of the span for a request to `path`.
    fn name_of<'a>(&self, path: &'a str) -> &'a str;

    /// The keyspace that a request names, or the default one.
    fn keyspace_of<'a>(&self, headers: &'a HeaderMap) -> &'a str;

    /// The gRPC code of a response.
    fn code_of(&self, response: &Response) -> usize;
}
