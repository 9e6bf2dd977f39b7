//! Panic limit: a call to a store that panics again and again becomes an I/O error.
//!
//! The log writer and the state flusher restart without a pause, and get the same request again. Without a limit they would
//! spin for good, and the node would neither serve nor report a fault.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Mutex, PoisonError};

use polyraft_core::ids::GroupId;
use polyraft_core::ports::StorageError;

/// Panics of one call in a row that only end its actor.
const PANICS_MAX: u32 = 12;

/// The panics of each call since it last returned. It outlives the actors.
#[derive(Debug, Default)]
pub(crate) struct PanicLimit(Mutex<BTreeMap<(&'static str, Option<GroupId>), u32>>);

impl PanicLimit {
    /// Makes the call that `doing` and `group` name, and passes its panic on unless that is one too many.
    pub fn call<T>(
        &self,
        doing: &'static str,
        group: Option<GroupId>,
        call: impl FnOnce() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let outcome = catch_unwind(AssertUnwindSafe(call));
        let mut calls = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let panics = 1 + calls.remove(&(doing, group)).unwrap_or(0);
        outcome.unwrap_or_else(|panic| {
            if panics > PANICS_MAX {
                let source = format!("it panicked {panics} times in a row").into();
                return Err(StorageError::Io { doing, source });
            }
            calls.insert((doing, group), panics);
            drop(calls);
            resume_unwind(panic)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_panics_of_one_call_in_a_row_count() {
        let (limit, group) = (PanicLimit::default(), Some(GroupId::new(1)));
        let unwinds = || {
            catch_unwind(|| limit.call::<()>("reading", group, || resume_unwind(Box::new(()))))
                .is_err()
        };
        for returns in [group, None] {
            assert!((0..PANICS_MAX).all(|_| unwinds()));
            limit.call("reading", returns, || Ok(())).unwrap();
        }
        assert!(!unwinds());
    }
}
