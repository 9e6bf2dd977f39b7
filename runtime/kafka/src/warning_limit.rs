//! Warning limit: keeps a warning that clients can cause at will from filling the log.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Allows one warning in `SECONDS`.
#[derive(Debug, Default)]
pub struct WarningLimit<const SECONDS: u64>(Mutex<Option<Instant>>);

impl<const SECONDS: u64> WarningLimit<SECONDS> {
    /// Whether to warn now. If so, the interval begins again.
    pub fn allows(&self) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last.is_none_or(|at| at.elapsed() >= Duration::from_secs(SECONDS));
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}
