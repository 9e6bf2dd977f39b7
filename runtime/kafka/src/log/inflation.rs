//! Inflation: work on record batches that is too long for a thread that serves requests.
//!
//! ```text
//! small work ─ one set of threads ─ inflates to more than a MiB? ─ again, on another set
//! ```
//!
//! Promise: batches that inflate a thousandfold wait for each other, and other batches do not wait for them.

use std::sync::Arc;

use bytes::Bytes;
use polyraft_service::process::request_threads::half_of_the_cores;
use tokio::sync::Semaphore;

use crate::protocol::ErrorCode;
use crate::records::{self, BatchHeader, Invalid, Rules};

/// Bytes to which a batch may inflate.
const INFLATED_BYTES_MAX: usize = 256 << 20;
/// The same for the first try.
const SMALL_BYTES_MAX: usize = 2 << 20;
/// A compressed batch up to this size is tried where it is, until it has inflated to the second. A thread costs more.
const IN_PLACE_BYTES_MAX: (usize, usize) = (32 << 10, 128 << 10);

pub struct Inflation {
    small: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

type Checked = Result<(BatchHeader, Bytes), Invalid>;

impl Inflation {
    pub fn new() -> Self {
        let turns = || Arc::new(Semaphore::new(half_of_the_cores()));
        Self { small: turns(), large: turns() }
    }

    /// As [`records::check`], with the server's limit in the place of that in `rules`.
    pub async fn check(&self, batch: Bytes, rules: &Rules) -> Checked {
        let attempt = |inflated_bytes_max| {
            let (batch, rules) = (batch.clone(), Rules { inflated_bytes_max, ..rules.clone() });
            move || records::check(batch, &rules)
        };
        let is_final = |checked: &Checked| {
            !checked.as_ref().is_err_and(|it| it.code == ErrorCode::MESSAGE_TOO_LARGE)
        };
        if !BatchHeader::parse(&batch).is_some_and(|header| header.is_compressed()) {
            return attempt(INFLATED_BYTES_MAX)();
        }
        if batch.len() <= IN_PLACE_BYTES_MAX.0
            && let Some(checked) = Some(attempt(IN_PLACE_BYTES_MAX.1)()).filter(is_final)
        {
            return checked;
        }
        match Some(run(&self.small, attempt(SMALL_BYTES_MAX)).await).filter(is_final) {
            Some(checked) => checked,
            None => run(&self.large, attempt(INFLATED_BYTES_MAX)).await,
        }
    }

    /// As [`records::first_at_or_after`].
    pub async fn find(&self, batch: Bytes, timestamp: i64, offset_min: i64) -> Option<(i64, i64)> {
        let is_compressed = BatchHeader::parse(&batch)?.is_compressed();
        let find = move || records::first_at_or_after(&batch, timestamp, offset_min);
        if is_compressed { run(&self.large, find).await } else { find() }
    }

    /// As [`records::latest_from`].
    pub async fn latest(&self, batch: Bytes, offset_min: i64) -> i64 {
        run(&self.large, move || records::latest_from(&batch, offset_min)).await
    }
}

async fn run<T: Send + 'static>(
    turns: &Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let turn = turns.clone().acquire_owned().await;
    let done = tokio::task::spawn_blocking(move || (work(), turn).0).await;
    done.expect("reading a batch does not panic")
}
