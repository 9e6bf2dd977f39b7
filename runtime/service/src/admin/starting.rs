//! Starting: a port answers while its node waits for a cluster or checks its stores, which can take minutes.
//!
//! Promise: every answer is 503, so no probe passes early. Requests during a short start wait for the real routes.

use std::future::pending;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::listener::Listener;
use crate::listener::client_tls::ClientTls;
use crate::process::descriptors;

/// The name by which log filters know this module.
const LOG_TARGET: &str = "polyraft_server::admin::starting";
/// A usual start has ended by then.
const SHORT_START: Duration = Duration::from_secs(5);
const REASON: &str = "this node is still starting: its log says what it waits for\n";

/// Runs `start`. Once that has taken 5 s, each request on `socket` is refused with a reason.
///
/// # Cancellation
/// Dropping the future drops `start`.
pub async fn refuse_during<T>(socket: &TcpListener, start: impl Future<Output = T>) -> T {
    refuse_securely_during(socket, None, start).await
}

/// The same on a port that may have TLS.
pub(crate) async fn refuse_securely_during<T>(
    socket: &TcpListener,
    tls: Option<Arc<ClientTls>>,
    start: impl Future<Output = T>,
) -> T {
    let listener = |it| Listener::new(it, "admin", descriptors::for_admin()).secured(tls);
    let mut refusing = refuse_later(socket, listener);
    let started = start.await;
    refusing.shutdown().await;
    started
}

/// Refuses each request on `socket`, from 5 s on and until the result is dropped. `listener` gets a duplicate of it.
pub(crate) fn refuse_later(
    socket: &TcpListener,
    listener: impl FnOnce(TcpListener) -> Listener,
) -> JoinSet<()> {
    // A task of its own, since the check of the stores blocks the caller's.
    let mut refusing = JoinSet::new();
    match duplicate(socket) {
        Ok(socket) => drop(refusing.spawn(refuse(listener(socket)))),
        Err(error) => {
            tracing::warn!(target: LOG_TARGET, %error, "a port is silent until the start ends")
        }
    }
    refusing
}

async fn refuse(listener: Listener) {
    tokio::time::sleep(SHORT_START).await;
    let routes = Router::new().fallback(async || (StatusCode::SERVICE_UNAVAILABLE, REASON));
    listener.serve(routes, pending()).await;
}

fn duplicate(socket: &TcpListener) -> io::Result<TcpListener> {
    TcpListener::from_std(socket.as_fd().try_clone_to_owned()?.into())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn a_probe_gets_an_answer_during_a_long_start_and_the_port_stays_open() {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let probe = async {
            let (mut stream, mut answer) = (TcpStream::connect(address).await?, String::new());
            stream.write_all(b"GET /livez HTTP/1.0\r\n\r\n").await?;
            stream.read_to_string(&mut answer).await.map(|_| answer)
        };
        let answer = tokio::time::timeout(10 * SHORT_START, refuse_during(&socket, probe)).await;
        let answer = answer.unwrap().unwrap();
        assert!(answer.contains(" 503 ") && answer.ends_with(REASON), "{answer}");
        let _client = TcpStream::connect(address).await.unwrap();
        socket.accept().await.unwrap();
    }
}
