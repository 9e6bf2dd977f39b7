//! What the headers of a JSON request mean for its call, as in etcd's gateway.

use std::net::SocketAddr;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, TE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method};
use polyraft_api::etcd_words::KEYSPACE_METADATA;
use polyraft_service::listener::client_tls::CertifiedUser;
use prost_reflect::MethodDescriptor;
use tonic::Status;

use crate::grpc::kv_calls::Internal;

/// The call that a gRPC client would make. It comes from the same peer, with the same certificate.
pub(super) fn call_of(
    method: &MethodDescriptor,
    from: &Parts,
    body: Body,
) -> Result<Request, Status> {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let mut request = Request::new(body);
    *request.method_mut() = Method::POST;
    *request.uri_mut() = path.parse().map_err(|_| Status::internal("polyraft: no path"))?;
    if let Some(peer) = from.extensions.get::<ConnectInfo<SocketAddr>>() {
        request.extensions_mut().insert(*peer);
    }
    if let Some(user) = from.extensions.get::<CertifiedUser>() {
        request.extensions_mut().insert(user.clone());
    }
    request.extensions_mut().insert(Internal);
    *request.headers_mut() = metadata_in(&from.headers);
    Ok(request)
}

fn metadata_in(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let prefixed = name.as_str().strip_prefix("grpc-metadata-");
        let own = prefixed.filter(|own| !own.starts_with("grpc-"));
        if name == KEYSPACE_METADATA || name == AUTHORIZATION {
            metadata.insert(name, value.clone());
        } else if let Some(own) = own.and_then(|own| HeaderName::try_from(own).ok()) {
            metadata.entry(own).or_insert_with(|| value.clone());
        }
    }
    metadata.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    metadata.insert(TE, HeaderValue::from_static("trailers"));
    metadata
}

/// The time in `Grpc-Timeout`, if there is one. 0 is none.
pub(super) fn timeout_in(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get("grpc-timeout") else { return Ok(None) };
    let timeout = || {
        let (unit, digits) = value.as_bytes().split_last()?;
        let unit = match unit {
            b'H' => Duration::from_secs(3_600),
            b'M' => Duration::from_secs(60),
            b'S' => Duration::from_secs(1),
            b'm' => Duration::from_millis(1),
            b'u' => Duration::from_micros(1),
            b'n' => Duration::from_nanos(1),
            _ => return None,
        };
        Some(unit * str::from_utf8(digits).ok()?.parse().ok()?)
    };
    timeout().map(|timeout| Some(timeout).filter(|it| !it.is_zero())).ok_or_else(|| {
        Status::invalid_argument(format!(
            "polyraft: Grpc-Timeout is {value:?}; it must be a number and one of H, M, S, m, u and n, as in 5S"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let header = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        pairs.iter().map(header).collect()
    }

    #[test]
    fn prefixed_headers_are_metadata_but_cannot_change_the_framing() {
        let sent = headers(&[
            ("Grpc-Metadata-Token", "t"),
            ("Grpc-Metadata-Polyraft-Keyspace", "b"),
            ("polyraft-keyspace", "a"),
            ("Grpc-Metadata-Grpc-Encoding", "gzip"),
            ("Grpc-Metadata-Content-Type", "text/plain"),
            ("hasleader", "true"),
        ]);
        let wanted = [
            ("token", "t"),
            ("polyraft-keyspace", "a"),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ];
        assert_eq!(metadata_in(&sent), headers(&wanted));
    }

    #[test]
    fn a_timeout_is_a_number_and_a_unit() {
        let of = |text| timeout_in(&headers(&[("Grpc-Timeout", text)])).ok().flatten();
        assert_eq!([of("2M"), of("120000m")], [Some(Duration::from_secs(120)); 2]);
        assert_eq!([of("5"), of("S"), of("5s"), of("-1S"), of(""), of("0S")], [None; 6]);
    }
}
