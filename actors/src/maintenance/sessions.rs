//! Sessions: the backups and restores that are under way on a node. There are few, and unused ones end.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::{Outcome, Unavailable};

/// Each holds a chunk in memory.
const SESSIONS_MAX: usize = 32;
/// Less than the state flusher keeps its side.
const IDLE_MAX: Duration = Duration::from_secs(50);
/// After this long a session makes room for a new one: its caller was interrupted, and may be the new one.
const DISPLACED_AFTER: Duration = Duration::from_secs(10);

/// One session. A call holds its lock throughout.
pub(super) type Session<T> = Arc<tokio::sync::Mutex<T>>;

type ByNumber<T> = BTreeMap<u64, (Instant, Session<T>)>;

/// Each with when it was used last.
pub(super) struct Sessions<T>(Mutex<ByNumber<T>>);

impl<T> Default for Sessions<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Sessions<T> {
    fn all(&self) -> MutexGuard<'_, ByNumber<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn insert(&self, number: u64, session: T) -> Outcome<()> {
        let mut all = self.all();
        if all.len() >= SESSIONS_MAX {
            all.retain(|_, (used, _)| used.elapsed() < DISPLACED_AFTER);
        }
        if all.len() >= SESSIONS_MAX {
            return Err(Unavailable(format!("it has {SESSIONS_MAX} such transfers already")));
        }
        all.insert(number, (Instant::now(), Arc::new(session.into())));
        Ok(())
    }

    pub fn get(&self, number: u64) -> Option<Session<T>> {
        let mut all = self.all();
        let (used, session) = all.get_mut(&number)?;
        *used = Instant::now();
        Some(session.clone())
    }

    pub fn remove(&self, number: u64) -> Option<Session<T>> {
        self.all().remove(&number).map(|(_, session)| session)
    }

    pub fn sweep(&self, is_over: impl Fn(&T) -> bool) {
        self.all().retain(|_, (used, session)| {
            used.elapsed() < IDLE_MAX && !session.try_lock().is_ok_and(|it| is_over(&it))
        });
    }
}
