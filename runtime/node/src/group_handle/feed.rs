//! Feed: follows the changes that a group's machine emits.
//!
//! The reader pulls pages from a replica's state, so a slow one holds nothing up and takes no memory there.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::apply::feed::{Cursor, Page};
use polyraft_core::error::ReadError;
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::mutation::Mutation;
use polyraft_core::wire::ORDINAL_MAX;
use polyraft_core::wire::message::Freshness;
use prost::Message;
use tokio::time::{Instant, sleep};

use crate::group_handle::GroupHandle;

/// Longest that one replica is waited for.
const POLL_MAX: Duration = Duration::from_secs(5);
/// After a replica could not answer.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A group's changes, in order, none missed and none repeated. See [`GroupHandle::feed`].
#[derive(Debug)]
pub struct Feed {
    group: GroupHandle,
    cursor: Cursor,
    /// The last one may lack changes from the cursor on.
    fetched: VecDeque<FeedEntry>,
    /// Kept here, since calls may be cancelled again and again.
    leaderless_since: Option<Instant>,
    asked: Asked,
}

type PageFuture = Pin<Box<dyn Future<Output = Result<Page, ReadError>> + Send>>;

/// The question for the page at the cursor. It outlives a cancelled call, so that the next one does not ask again. The mutex is never
/// locked, and keeps a feed `Sync`.
#[derive(Default)]
struct Asked(Mutex<Option<PageFuture>>);

impl fmt::Debug for Asked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Asked")
    }
}

/// The changes that the commands of one log entry have emitted.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedEntry {
    /// The entry. Pass it to [`GroupHandle::feed`] to resume after it.
    pub index: LogIndex,
    /// At least one, in order.
    pub changes: Vec<Bytes>,
}

/// Why a feed has no next entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// The next changes are no longer kept. Read the state, and follow a new feed from there.
    #[error(
        "group {group}: changes after entry {after} were asked for, but only those after {kept_after} are kept"
    )]
    Trimmed {
        /// The group.
        group: GroupId,
        /// How far the reader is.
        after: LogIndex,
        /// The lowest index that a feed could start after, on the replica that answered.
        kept_after: LogIndex,
    },
    /// This node has been without a leader or a replica that answers for the handle's deadline. The feed goes on with the next
    /// call.
    #[error(transparent)]
    Unavailable(ReadError),
    /// The group was removed, or this node serves it no more.
    #[error("group {group}: removed, or no longer served by this node")]
    Closed {
        /// The group.
        group: GroupId,
    },
}

impl GroupHandle {
    /// Follows what the machine [emits](crate::State::emit) in the entries after `after`; [`LogIndex::ZERO`] for all. It works on
    /// any node, and goes on across leader changes, snapshots and moves. An index that the log has not reached is waited for.
    ///
    /// # Examples
    /// ```
    /// # async fn run(group: polyraft::GroupHandle, saved: polyraft::LogIndex) -> Result<(), polyraft::FeedError> {
    /// let mut feed = group.feed(saved);
    /// loop {
    ///     let entry = feed.next().await?;
    ///     println!("{:?}; resume after {}", entry.changes, entry.index);
    /// }
    /// # }
    /// ```
    pub fn feed(&self, after: LogIndex) -> Feed {
        let cursor = Cursor { index: after.get().min(ORDINAL_MAX - 1) + 1, position: 0 };
        Feed {
            group: self.clone(),
            cursor,
            fetched: VecDeque::new(),
            leaderless_since: None,
            asked: Asked::default(),
        }
    }

    /// The group's last restore or recovery, as new as [`Self::read_stale`]. A service that keeps something of the group elsewhere
    /// stores this with it, and builds it again when it differs. A replica of release 0.1.2 answers `None`.
    ///
    /// # Errors
    /// No replica answers within 5 s.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    pub async fn last_restore(&self) -> Result<Option<crate::Restore>, ReadError> {
        Ok(self.page(Cursor::default(), LogIndex::new(1)).await?.last_gap.map(Into::into))
    }

    /// Waits until an entry is applied. The machine is not asked anything.
    pub(super) async fn await_applied(&self, index: LogIndex) {
        while self.page(Cursor::default(), index).await.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn page(&self, cursor: Cursor, at_least: LogIndex) -> Result<Page, ReadError> {
        let query = cursor.encode_to_vec().into();
        let page = self.group.read(query, Freshness::Feed(at_least), POLL_MAX).await?;
        Page::decode(page)
            .map_err(|error| ReadError::Query { group: self.id(), what: error.to_string() })
    }

    fn knows_leader(&self) -> bool {
        match self.cell().map(|_| self.status()).filter(|status| !status.health.is_out()) {
            Some(status) => status.leader.is_some(),
            None => self.leadership().is_some(),
        }
    }
}

impl Feed {
    /// Waits for the next entry that has changes; in an idle group, without end.
    ///
    /// # Errors
    /// See [`FeedError`].
    ///
    /// # Cancellation
    /// Dropping the future is safe, and loses nothing.
    pub async fn next(&mut self) -> Result<FeedEntry, FeedError> {
        let (group, mut failing_since) = (self.group.id(), None);
        loop {
            let index = LogIndex::new(self.cursor.index);
            if let Some(entry) = self.fetched.pop_front_if(|entry| entry.index < index) {
                return Ok(entry);
            }
            self.check_leader()?;
            match self.next_page().await {
                Ok(page) => self.add(page)?,
                Err(_) if self.group.group.is_gone() => return Err(FeedError::Closed { group }),
                Err(ReadError::TimedOut { .. }) => {}
                Err(error) => {
                    let failed_for = failing_since.get_or_insert_with(Instant::now).elapsed();
                    if failed_for >= self.group.deadline || matches!(error, ReadError::Query { .. })
                    {
                        return Err(FeedError::Unavailable(error));
                    }
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            failing_since = None;
        }
    }

    async fn next_page(&mut self) -> Result<Page, ReadError> {
        let asked = self.asked.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        asked.take_if(|_| Mutation::FeedAsksAgain.is_on());
        let page = asked.get_or_insert_with(|| {
            let (group, cursor) = (self.group.clone(), self.cursor);
            Box::pin(async move { group.page(cursor, LogIndex::new(cursor.index)).await })
        });
        let page = page.await;
        *asked = None;
        page
    }

    fn check_leader(&mut self) -> Result<(), FeedError> {
        let (group, deadline) = (self.group.id(), self.group.deadline);
        let since = self.leaderless_since.unwrap_or_else(Instant::now);
        self.leaderless_since = (!self.group.knows_leader()).then_some(since);
        match self.leaderless_since.take_if(|since| since.elapsed() > deadline) {
            Some(_) => Err(FeedError::Unavailable(ReadError::TimedOut { group, deadline })),
            None => Ok(()),
        }
    }

    fn add(&mut self, page: Page) -> Result<(), FeedError> {
        self.leaderless_since = None;
        let [after, kept_after] = [self.cursor.index - 1, page.floor].map(LogIndex::new);
        self.cursor =
            page.next.ok_or(FeedError::Trimmed { group: self.group.id(), after, kept_after })?;
        for (index, change) in page.indexes.into_iter().map(LogIndex::new).zip(page.changes) {
            match self.fetched.back_mut().filter(|last| last.index == index) {
                Some(last) => last.changes.push(change),
                None => self.fetched.push_back(FeedEntry { index, changes: vec![change] }),
            }
        }
        Ok(())
    }
}
