//! A client of the admin interface: one request over HTTP/1.0, the whole of what `polyraft status`,
//! `polyraft groups` and `polyraft chaos` need.
//!
//! An address is `HOST:PORT`, or `https://HOST:PORT` once [`trust`] has named the authority.

mod tls;

use std::error::Error;
use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HOST};
use hyper::http::request::Builder;
use hyper::http::response::Parts;
use hyper::{Request, Version};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

pub use self::tls::{HTTPS, TrustError, trust};
use crate::access_token::AccessToken;

const TIMEOUT: Duration = Duration::from_secs(5);
/// For a change, which the cluster has to agree on.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// More than 10,000 groups take.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Why a node's admin interface gave no answer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// It cannot be reached.
    #[error("cannot reach {address}")]
    Unreachable {
        /// The address tried.
        address: String,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// It did not answer in time.
    #[error("no answer from {address} in time")]
    TimedOut {
        /// The address asked.
        address: String,
    },
    /// Something else listens there.
    #[error("{address} does not speak HTTP")]
    NotHttp {
        /// The address asked.
        address: String,
    },
    /// No secure connection can be made, and another attempt would fail alike.
    #[error("no TLS with {address}")]
    Tls {
        /// The address asked.
        address: String,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// It answered with something other than success.
    #[error("{address} answered {status:?}")]
    Status {
        /// The address asked.
        address: String,
        /// The status line, and what the node says.
        status: String,
    },
}

impl AdminError {
    /// Whether the node has no such route, as one of an older release may not.
    pub fn is_not_found(&self) -> bool {
        self.code() == Some("404")
    }

    /// Whether the node says that the same may succeed in a moment.
    pub fn is_passing(&self) -> bool {
        self.code() == Some("503")
    }

    /// The node's own words, if it has understood the request and refuses it, for good or for now.
    pub fn reason(&self) -> Option<&str> {
        let Self::Status { status, .. } = self else { return None };
        let (_, reason) = status.split_once(": ")?;
        matches!(self.code()?, "409" | "503").then_some(reason)
    }

    /// What an operator can do about it, if that is known.
    pub fn advice(&self) -> Option<&'static str> {
        match self {
            Self::Unreachable { source, .. } if source.kind() == ErrorKind::ConnectionRefused => {
                Some(
                    "nothing listens there: does the node run, and is this its server.admin_listen? \
                 Name another with --admin HOST:PORT",
                )
            }
            Self::Unreachable { .. } => {
                Some("give the address of a node's server.admin_listen with --admin HOST:PORT")
            }
            Self::TimedOut { .. } => {
                Some("the node may be stalled, or a firewall drops what is sent to it")
            }
            Self::NotHttp { .. } => Some(
                "the etcd API has an address of its own: give that of server.admin_listen with \
                 --admin HOST:PORT, or https://HOST:PORT if the node has server.admin_tls",
            ),
            Self::Tls { .. } => Some(
                "the node needs server.admin_tls, with a certificate for this host from the authority \
                 in --ca-file FILE",
            ),
            Self::Status { .. } => match self.code()? {
                "401" => {
                    Some("give the file of a token that the node knows with --token-file FILE")
                }
                "403" => Some("give the file of another role's token with --token-file FILE"),
                "404" => Some(
                    "the etcd API has an address of its own: give that of server.admin_listen with \
                     --admin HOST:PORT. If it is that, the node is of another version",
                ),
                _ => None,
            },
        }
    }

    fn code(&self) -> Option<&str> {
        match self {
            Self::Status { status, .. } => status.split(' ').nth(1),
            _ => None,
        }
    }
}

/// A request that needs more than the read role.
#[derive(Clone, Copy)]
pub struct Authorized<'r> {
    /// `GET`, `POST` or `DELETE`.
    pub method: &'static str,
    /// The path.
    pub path: &'r str,
    /// What proves that the sender may.
    pub token: &'r str,
    /// JSON, or nothing.
    pub body: &'r str,
}

/// Never prints the token.
impl std::fmt::Debug for Authorized<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authorized")
            .field("method", &self.method)
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

/// Gets `path` from the admin interface at `address` (`host:port`), without a token.
///
/// # Errors
/// It cannot be reached, does not answer within 5 s, or answers with anything but success.
pub async fn get(address: &str, path: &str) -> Result<Vec<u8>, AdminError> {
    get_as(address, path, None).await
}

/// As [`get`], on behalf of the bearer of `token`, if there is one.
///
/// # Errors
/// As for [`get`].
pub async fn get_as(
    address: &str,
    path: &str,
    token: Option<&AccessToken>,
) -> Result<Vec<u8>, AdminError> {
    get_within(address, path, token, TIMEOUT).await
}

/// As [`get_as`], for an answer that may take as long as `limit`: the node asks others first.
///
/// # Errors
/// As for [`get`].
pub async fn get_within(
    address: &str,
    path: &str,
    token: Option<&AccessToken>,
    limit: Duration,
) -> Result<Vec<u8>, AdminError> {
    let mut head = Request::get(path);
    if let Some(token) = token {
        head = head.header(AUTHORIZATION, format!("Bearer {}", token.as_str()));
    }
    ask(address, head, Bytes::new(), limit).await
}

/// Sends `request` to the admin interface at `address`; returns the answer's body.
///
/// # Errors
/// As for [`get`], but that it may take a minute.
pub async fn send(address: &str, request: Authorized<'_>) -> Result<Vec<u8>, AdminError> {
    let Authorized { method, path, token, body } = request;
    ask(address, head(method, path, token, body.len()), body.to_owned().into(), CHANGE_TIMEOUT)
        .await
}

/// As [`send`], with any bytes, and for an answer that may take as long as `limit`.
///
/// # Errors
/// As for [`get`].
pub async fn send_bytes(
    address: &str,
    (method, path): (&str, &str),
    token: &AccessToken,
    body: Bytes,
    limit: Duration,
) -> Result<Vec<u8>, AdminError> {
    ask(address, head(method, path, token.as_str(), body.len()), body, limit).await
}

fn head(method: &str, path: &str, token: &str, body_bytes: usize) -> Builder {
    Request::builder()
        .method(method)
        .uri(path)
        .header(AUTHORIZATION, format!("Bearer {token}"))
        .header(CONTENT_TYPE, "application/json")
        .header(CONTENT_LENGTH, body_bytes)
}

async fn ask(
    address: &str,
    head: Builder,
    body: Bytes,
    limit: Duration,
) -> Result<Vec<u8>, AdminError> {
    let outcome = tokio::time::timeout(limit, exchange(address, head, body)).await;
    let address = address.to_owned();
    match outcome {
        Ok(Ok((head, body))) if head.status.is_success() => Ok(body.into()),
        Ok(Ok((head, body))) => {
            let why = String::from_utf8_lossy(&body);
            let colon = if why.is_empty() { "" } else { ": " };
            let status = format!("{:?} {}{colon}{}", head.version, head.status, why.trim());
            Err(AdminError::Status { address, status })
        }
        Ok(Err(source)) if tls::is_refusal(&source) => Err(AdminError::Tls { address, source }),
        Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => {
            Err(AdminError::NotHttp { address })
        }
        Ok(Err(source)) => Err(AdminError::Unreachable { address, source }),
        Err(_) => Err(AdminError::TimedOut { address }),
    }
}

async fn exchange(address: &str, head: Builder, body: Bytes) -> io::Result<(Parts, Bytes)> {
    let secure = address.strip_prefix(HTTPS);
    // HTTP/1.0: the server does not keep the connection.
    let request = head.version(Version::HTTP_10).header(HOST, secure.unwrap_or(address));
    let request = request.body(Full::new(body)).map_err(io::Error::other)?;
    match secure {
        Some(address) => exchange_over(tls::connect(address).await?, request).await,
        None => exchange_over(TcpStream::connect(address).await?, request).await,
    }
}

async fn exchange_over(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Full<Bytes>>,
) -> io::Result<(Parts, Bytes)> {
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(io_error)?;
    let response = async move {
        let (head, body) = sender.send_request(request).await.map_err(io_error)?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        Ok((head, body.map_err(io::Error::other)?.to_bytes()))
    };
    // The connection ends with `sender`, and reports its errors through the response.
    tokio::join!(response, connection).0
}

/// The socket's error, or `InvalidData` if the socket delivered something other than HTTP.
fn io_error(error: hyper::Error) -> io::Error {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    let kind = causes.find_map(|cause| cause.downcast_ref().map(io::Error::kind));
    let other = if error.is_parse() { ErrorKind::InvalidData } else { ErrorKind::UnexpectedEof };
    io::Error::new(kind.unwrap_or(other), error)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// The outcome of a request to a server that sends `response` and closes.
    async fn outcome_of(response: &str) -> Result<Vec<u8>, AdminError> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = async {
            let (mut stream, mut request) = (listener.accept().await.unwrap().0, Vec::new());
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(response.as_bytes()).await.unwrap();
        };
        tokio::join!(get(&address, "/"), server).0
    }

    #[tokio::test]
    async fn only_a_complete_success_yields_a_body() {
        assert_eq!(outcome_of("HTTP/1.0 200 OK\r\n\r\n{}").await.unwrap(), b"{}");
        let refused = outcome_of("HTTP/1.0 409 Conflict\r\n\r\nx\n").await.unwrap_err();
        assert!(refused.to_string().ends_with("\"HTTP/1.0 409 Conflict: x\""), "{refused}");
        for cut in ["", "HTTP/1.0 200 OK\r\nContent-Length: 9\r\n\r\n{"] {
            assert!(matches!(outcome_of(cut).await, Err(AdminError::Unreachable { .. })), "{cut}");
        }
        assert!(matches!(outcome_of("SSH-2.0\r\n").await, Err(AdminError::NotHttp { .. })));
    }

    #[test]
    fn only_503_passes() {
        let refused = |status: &str| {
            let (address, status) = (String::new(), status.to_owned());
            AdminError::Status { address, status }.is_passing()
        };
        assert!(refused("HTTP/1.0 503 Service Unavailable: try again"));
        assert!(!refused("HTTP/1.0 400 Bad Request: 503 is no node"));
    }

    #[test]
    fn a_refusal_has_the_nodes_own_words() {
        let reason = |status: &str| {
            let (address, status) = (String::new(), status.to_owned());
            AdminError::Status { address, status }.reason().map(str::to_owned)
        };
        assert_eq!(reason("HTTP/1.0 409 Conflict: no: \"a\"\n  b").unwrap(), "no: \"a\"\n  b");
        assert_eq!(reason("HTTP/1.0 503 Service Unavailable"), None);
        assert_eq!(reason("HTTP/1.0 500 Internal Server Error: x"), None);
    }

    #[tokio::test]
    async fn an_absent_node_is_named() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        let error = get(&address, "/status").await.unwrap_err();
        assert!(error.to_string().contains(&address), "{error}");
        assert!(error.advice().unwrap().contains("does the node run"), "{error}");
    }

    #[test]
    fn what_can_be_done_about_it_is_said() {
        let answered = |status: &str| {
            let (address, status) = (String::new(), status.to_owned());
            AdminError::Status { address, status }.advice()
        };
        assert!(
            answered("HTTP/1.0 401 Unauthorized: this needs").unwrap().contains("--token-file")
        );
        assert!(answered("HTTP/1.0 403 Forbidden").unwrap().contains("another role"));
        assert!(answered("HTTP/1.0 404 Not Found").unwrap().contains("version"));
        assert_eq!(answered("HTTP/1.0 400 Bad Request: top"), None);
        let other = AdminError::NotHttp { address: String::new() };
        assert!(other.advice().unwrap().contains("server.admin_listen"));
    }
}
