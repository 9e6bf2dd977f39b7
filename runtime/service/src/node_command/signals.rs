//! Ctrl-C and SIGTERM: the first asks to stop, the second forces it. SIGHUP: read certificates and tokens again.

use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

use crate::access::Access;
use crate::process::output;
use crate::server::Server;

/// The name by which log filters know this module.
const LOG_TARGET: &str = "polyraft_server::commands::signals";

/// Exit code of a forced stop: 128 and SIGINT's number, as shells count.
const FORCED: i32 = 130;
/// The steps of a stop take 20 s at most, as long as their timers run.
const STOP_MAX: Duration = Duration::from_secs(30);

/// Signals that ask the process to stop.
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

/// Signals that ask the process to read files again.
pub(crate) struct ReloadSignals {
    hangup: Signal,
}

impl StopSignals {
    /// From now on they no longer end the process.
    ///
    /// # Errors
    /// The system refuses.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Resolves at the next signal. Dropping it loses none.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// From now on a signal ends the process at once.
    pub fn force_from_now_on(mut self) {
        tokio::spawn(async move {
            self.next().await;
            force();
        });
    }
}

/// The second signal from now on ends the process, even if a service's code blocks all other threads that listen. So does a stop that
/// is overdue, unless the result was dropped.
pub(crate) fn force_if_blocked() -> io::Result<oneshot::Sender<()>> {
    let ((listens, has_listened), (running, ended)) =
        (std::sync::mpsc::channel(), oneshot::channel());
    let limit = super::stop_delay().unwrap_or_default().saturating_add(STOP_MAX);
    let listen = move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let mut signals = StopSignals::new()?;
            let _ = listens.send(());
            signals.next().await;
            tokio::select! {
                () = signals.next() => force(),
                () = overdue(limit, ended) => {
                    output::complain(&format!("the stop has not ended within {limit:?}: a task of the service may block its thread"));
                    output::finish();
                    std::process::exit(1)
                }
            }
        })
    };
    let thread = std::thread::Builder::new().name("signals".into()).spawn(listen)?;
    match has_listened.recv() {
        Ok(()) => Ok(running),
        Err(_) => thread
            .join()
            .unwrap_or_else(|_| Err(io::Error::other("the thread for signals has panicked"))),
    }
}

/// Resolves after `limit`, or never if the run has `ended` by then.
async fn overdue(limit: Duration, ended: oneshot::Receiver<()>) {
    if tokio::time::timeout(limit, ended).await.is_ok() {
        std::future::pending().await
    }
}

fn force() -> ! {
    output::complain("stopping by force");
    output::finish();
    std::process::exit(FORCED);
}

impl ReloadSignals {
    /// From now on they no longer end the process.
    pub fn new() -> io::Result<Self> {
        Ok(Self { hangup: signal(SignalKind::hangup())? })
    }

    /// Has `server` read the files of its tokens and certificates again, now if it was asked before,
    /// and whenever it is. What becomes of it is logged, and of certificates in its status.
    pub fn reload(mut self, server: &Server) {
        let (node, access) = (server.node().clone(), server.access().clone());
        let client_tls = server.all_client_tls();
        tokio::spawn(async move {
            while self.hangup.recv().await.is_some() {
                let (node, access, tls) = (node.clone(), access.clone(), client_tls.clone());
                let reload = move || {
                    reload_tokens(&access);
                    tls.iter().for_each(|tls| tls.reload());
                    // A refusal is logged where it is handled.
                    let _ = node.reload_certificates();
                };
                // Files: not on a thread that serves.
                let _ = tokio::task::spawn_blocking(reload).await;
            }
        });
    }
}

fn reload_tokens(access: &Access) {
    match access.reload() {
        Ok(()) => tracing::info!(target: LOG_TARGET, "tokens reloaded"),
        Err(error) => {
            let error = &error as &dyn std::error::Error;
            tracing::error!(target: LOG_TARGET, error = error, "tokens refused; the old ones stay in force");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stop_is_overdue_only_while_the_program_runs() {
        for is_running in [true, false] {
            let (running, ended) = oneshot::channel();
            let _running = is_running.then_some(running);
            let outcome = tokio::time::timeout(2 * STOP_MAX, overdue(STOP_MAX, ended)).await;
            assert_eq!(outcome.is_ok(), is_running);
        }
    }
}
