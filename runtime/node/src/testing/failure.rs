//! Failure: the report of a test that did not pass.

use std::fmt;

/// Selects one seed. Names that begin with `POLYRAFT_` are a node's configuration.
pub(super) const SEED_VARIABLE: &str = "SIMULATION_SEED";

/// Why a test failed. Both `Display` and `Debug` print the report, whose wording may change.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// The seed that failed; `None` if no simulation ran.
    pub seed: Option<u64>,
    pub(super) report: String,
}

impl Failure {
    pub(super) fn new(report: impl Into<String>) -> Self {
        Self { seed: None, report: report.into() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed: Some(seed), report } = self else { return f.write_str(&self.report) };
        write!(f, "seed {seed}: {report}\nto repeat it, run this test with {SEED_VARIABLE}={seed}")
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Failure {}
