//! Checks topics, in-sync replicas and balancing on real processes with mTLS.
//!
//! ```text
//! scenario → Cluster ─JSON lines→ this program again, as a node that embeds polyraft
//!               └ ledger: the outcome of every write, compared with every replica at the end
//! ```

mod child;
mod cluster;
mod ledger;
mod protocol;
mod run;
mod scenarios;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::{Parser, ValueEnum};

use crate::run::Run;
use crate::scenarios::Scenario;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Checks topics, in-sync replicas and balancing on real processes.
#[derive(Parser)]
struct Args {
    /// The scenarios to run; by default all.
    scenarios: Vec<Scenario>,
    /// Runs a fraction of the size, and does not enforce limits that depend on the machine's speed.
    #[arg(long)]
    small: bool,
    /// An existing directory for the nodes' data, on a disk that is under 80 % full.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    data_dir: PathBuf,
    /// Runs the node with this configuration file.
    #[arg(long, hide = true)]
    node: Option<PathBuf>,
}

fn main() -> ExitCode {
    let Args { scenarios, small, data_dir, node } = Args::parse();
    if let Some(config) = node {
        let served = child::serve(&config).inspect_err(|error| eprintln!("{error}: {error:?}"));
        return u8::from(served.is_err()).into();
    }
    let mut has_failed = false;
    for scenario in if scenarios.is_empty() { Scenario::value_variants() } else { &scenarios } {
        println!("{scenario:?}");
        let (run, began) = (Run::new(small, data_dir.clone()), Instant::now());
        let outcome = scenario.run(&run).and_then(|()| run.verdict());
        has_failed |= outcome.is_err();
        match outcome {
            Ok(()) => println!("{scenario:?} passed in {:.1?}\n", began.elapsed()),
            Err(error) => println!("{scenario:?} FAILED after {:.1?}: {error}\n", began.elapsed()),
        }
    }
    u8::from(has_failed).into()
}
