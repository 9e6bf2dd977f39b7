//! The `polyraft` binary.

use std::process::ExitCode;

use polyraft_server::commands::Cli;
use polyraft_server::{etcd_settings, output};
use polyraft_service::process::entry;

/// Proposals are many small buffers that one thread makes and another drops.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

pub(crate) fn main() -> ExitCode {
    entry::run("polyraft", run())
}

async fn run() -> ExitCode {
    let cli = match Cli::of_process() {
        Ok(cli) => cli,
        Err(error) => return refuse(&error),
    };
    entry::prepare(cli.log_format, cli.default_log_level());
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
