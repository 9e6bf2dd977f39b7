//! Entry: what a binary's `main` sets up around its commands. The panic hook, the runtime, the log and the limit of open files.

use std::io::IsTerminal;
use std::process::ExitCode;

use clap::ValueEnum;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::util::SubscriberInitExt;

use super::{descriptors, output, request_threads};

/// Ways to write the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// A line for people.
    #[default]
    Text,
    /// A JSON object per line.
    Json,
}

/// Runs `main` on the [request threads](request_threads::start), and waits for the last lines of the log. `name` begins a complaint.
pub fn run(name: &str, main: impl Future<Output = ExitCode>) -> ExitCode {
    std::panic::set_hook(Box::new(output::tell_of_panic));
    let code = match request_threads::start() {
        Ok(runtime) => {
            let code = runtime.block_on(main);
            // A thread that waits for a disk must not keep the process.
            runtime.shutdown_background();
            code
        }
        Err(error) => {
            output::complain(&format!("{name}: no threads for requests: {error}"));
            ExitCode::FAILURE
        }
    };
    output::finish();
    code
}

/// Writes the log to the standard error stream, at `level` unless `RUST_LOG` is set, and raises the limit of open files. A subscriber
/// that the program has installed stays.
pub fn prepare(format: LogFormat, level: &str) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(level));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(output::stderr);
    let installed = match format {
        LogFormat::Text => log.with_ansi(std::io::stderr().is_terminal()).finish().try_init(),
        LogFormat::Json => log.json().flatten_event(true).finish().try_init(),
    };
    if installed.is_err() {
        tracing::info!(target: "polyraft_server", "the program has its own log subscriber, so --log-format has no effect");
    }
    descriptors::raise_limit();
}
