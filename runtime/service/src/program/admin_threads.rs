//! Admin threads: the runtime of a program's admin interface. Probes and commands are answered while the service blocks its own threads.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// A long command must not delay a probe.
const THREADS: usize = 2;

/// Its tasks end when it is dropped.
pub(super) struct AdminThreads {
    handle: Handle,
    /// Taken only by the drop.
    runtime: Option<Runtime>,
}

impl AdminThreads {
    pub fn start() -> io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("admin")
            .enable_all()
            .build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }
}

impl Drop for AdminThreads {
    fn drop(&mut self) {
        // A plain drop would wait, which a task must not.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
