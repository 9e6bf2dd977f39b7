//! The `polyraft` binary.

use std::io::IsTerminal;
use std::process::ExitCode;

use clap::Parser;
use polyraft_server::commands::{Cli, LogFormat};
use polyraft_server::{descriptors, etcd_settings, output, request_threads};
use tracing_subscriber::EnvFilter;

/// Proposals are many small buffers that one thread makes and another drops.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

pub(crate) fn main() -> ExitCode {
    std::panic::set_hook(Box::new(output::tell_of_panic));
    let code = match request_threads::start() {
        Ok(runtime) => {
            let code = runtime.block_on(run());
            // A thread that waits for a disk must not keep the process.
            runtime.shutdown_background();
            code
        }
        Err(error) => {
            output::complain(&format!("polyraft: no threads for requests: {error}"));
            ExitCode::FAILURE
        }
    };
    output::finish();
    code
}

async fn run() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return refuse(&error),
    };
    let filter = EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| EnvFilter::new(cli.default_log_level()));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(output::stderr);
    match cli.log_format {
        LogFormat::Text => log.with_ansi(std::io::stderr().is_terminal()).init(),
        LogFormat::Json => log.json().flatten_event(true).init(),
    }
    descriptors::raise_limit();
    match cli.run().await {
        Ok(code) => code,
        Err(error) => {
            if !error.is_output_closed() {
                output::complain(&error.told());
            }
            error.exit_code()
        }
    }
}

/// Says what is wrong with the command line, or shows the help that it asks for.
fn refuse(error: &clap::Error) -> ExitCode {
    let arguments = std::env::args_os().skip(1).map(|it| it.to_string_lossy().into_owned());
    let arguments: Vec<_> = arguments.collect();
    let mut advice = etcd_settings::for_arguments(&arguments);
    if arguments.is_empty() || !advice.is_empty() {
        advice.extend(etcd_settings::for_variables());
    }
    if advice.is_empty() || !error.use_stderr() {
        error.exit();
    }
    let usage =
        "polyraft: a node is started by `polyraft node --config FILE`, and set up in that file:";
    output::complain(&format!("{usage}\n  {}", advice.join("\n  ")));
    ExitCode::from(2)
}
