//! Why `polyraft chaos run` has no verdict.

use std::io;
use std::path::PathBuf;

use crate::chaos::run::ChaosError;
use crate::chaos::scenario::ScenarioError;

/// What a run without a verdict ends with.
pub(crate) const NO_VERDICT: u8 = 2;

/// Why a scenario has no verdict; exit code 2.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChaosCommandError {
    /// The scenario cannot be run.
    #[error(transparent)]
    Scenario(#[from] ScenarioError),
    /// The run came to no end.
    #[error(transparent)]
    Run(#[from] ChaosError),
    /// It was interrupted.
    #[error("stopped before the end")]
    Stopped,
    /// A file cannot be read or written.
    #[error("cannot use {path}")]
    Io {
        /// The file.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
}
