//! Sessions of callers: exactly once beyond one call, and across the caller's restarts.

use polyraft_core::error::ProposeError;

use crate::group_handle::GroupHandle;

impl GroupHandle {
    /// Opens the session of the client `name` (1 to 255 bytes) unless it is open, and returns its next sequence: 0 for a new
    /// session, else one more than the last that was applied.
    ///
    /// A session expires after seven days without a call, or as the least recently used of more than
    /// [`NAMED_SESSIONS_MAX`](crate::limits::NAMED_SESSIONS_MAX). Opening it again returns 0, and its earlier sequences would be
    /// applied anew.
    ///
    /// # Errors
    /// As for [`GroupHandle::propose`]. It is always safe to repeat.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// An import that resumes after a crash, on any node:
    ///
    /// ```
    /// # async fn run(group: polyraft::GroupHandle, lines: Vec<String>) -> Result<(), polyraft::ProposeError> {
    /// let next = group.open_session("import").await?;
    /// for (sequence, line) in (0..).zip(lines).skip(next as usize) {
    ///     group.with_session("import", sequence).propose(line).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn open_session(&self, name: &str) -> Result<u64, ProposeError> {
        let next = self.opening(name).propose("").await?.response.body().first_chunk().copied();
        next.map(u64::from_be_bytes).ok_or(ProposeError::Unknown { group: self.id() })
    }

    /// A handle whose proposals open the session `name`, and never reach the machine.
    pub(crate) fn opening(&self, name: &str) -> Self {
        let mut handle = self.clone();
        handle.group.session = Some((name.into(), None));
        handle
    }

    /// The same handle for one proposal of an [open](Self::open_session) session. However often it is repeated, on any node, it is
    /// applied once and gets its first answer.
    ///
    /// Make one proposal at a time, with rising sequences; gaps are allowed. A sequence below the last applied one gets
    /// [`ProposeError::StaleSequence`], and so does the last one with other commands. A rejection uses its sequence up.
    ///
    /// # Examples
    /// See [`GroupHandle::open_session`].
    #[must_use]
    pub fn with_session(&self, name: &str, sequence: u64) -> Self {
        let mut handle = self.clone();
        handle.group.session = Some((name.into(), Some(sequence)));
        handle
    }
}
