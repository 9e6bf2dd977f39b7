//! Block repair: fetches the bad blocks of this node's state files from peers, and writes them in place.
//!
//! ```text
//! any read ─notes→ the group's cell → check again → ReadBlock ═link═→ one peer after the other → StateFiles::mend
//! ```
//!
//! Promise: it needs no leader, and neither replica has to be in service. Only bytes that match this replica's own checksums are
//! written. A block that no peer has stays noted and is asked for again, since a peer may return.
//! Not here: short and missing files, for which the replica is replaced (`repair`).

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::maintenance::PART_BYTES_MAX;
use polyraft_core::maintenance::proto::ReadBlock;
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::ports::StorageError;
use polyraft_core::ports::files::{Block, StateFiles};
use tokio::time::timeout;

use crate::control::maintenance::{Outcome, Refused, Unavailable, blocking, call_peer, positions};
use crate::directory::GroupCell;
use crate::node::node_parts::NodeParts;

/// Before blocks are asked for again. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Longest wait for one peer.
const PEER_MAX: Duration = Duration::from_secs(3);

/// Repairs the blocks that are noted, one at a time.
pub(super) async fn run(parts: Arc<NodeParts>) {
    let mut pause = PAUSE_MIN;
    loop {
        let mut are_some_left = false;
        for (group, cell) in parts.directory.groups() {
            let repair = BlockRepair { parts: &parts, group, cell: &cell };
            if let Err(why) = repair.mend_noted().await {
                tracing::error!(%group, %why, "reads of a damaged state file keep failing");
                are_some_left = true;
            }
        }
        if !are_some_left {
            parts.directory.next_bad_block().await;
        } else if timeout(pause, parts.directory.next_bad_block()).await.is_err() {
            pause = (2 * pause).min(PAUSE_MAX);
            continue;
        }
        pause = PAUSE_MIN;
    }
}

/// This node's answer to a peer, which checks the bytes itself.
pub(super) async fn answer(parts: &NodeParts, call: ReadBlock) -> Outcome<Bytes> {
    let ReadBlock { group, file, start, end } = call;
    if end.checked_sub(start).is_none_or(|bytes| bytes > PART_BYTES_MAX as u64) {
        return Err(Refused(format!("bytes {start} to {end} are no block")));
    }
    let read = with_files(parts, move |files| files.stored(GroupId::new(group), file, start..end));
    // No alarm: this replica may be behind, or have removed the file.
    read.await.map(Bytes::from).map_err(|why| why.about("it lacks the block"))
}

/// The repair of one replica's blocks.
pub(super) struct BlockRepair<'a> {
    pub parts: &'a NodeParts,
    pub group: GroupId,
    pub cell: &'a GroupCell,
}

impl BlockRepair<'_> {
    /// Repairs one block. Returns whether it was bad.
    pub async fn mend(&self, block: Block) -> Outcome<bool> {
        let Some(span) = self.span_if_bad(block).await? else {
            self.cell.forget_bad_block(block, false);
            return Ok(false);
        };
        self.cell.note_bad_block(block);
        let mut report = format!("{block} is bad, and no peer has repaired it");
        let nodes = positions::nodes_of(self.parts, self.group);
        for peer in nodes.into_iter().filter(|node| *node != self.parts.node) {
            match self.mend_from(peer, block, span.clone()).await {
                Ok(()) => {
                    tracing::warn!(group = %self.group, %block, %peer, "a state file is repaired");
                    self.cell.forget_bad_block(block, true);
                    return Ok(true);
                }
                Err(why) => report = format!("{report}; from node {peer}: {why}"),
            }
        }
        Err(Unavailable(report))
    }

    /// Tries every noted block and its bad neighbours, and returns the first error. Later blocks come first: the repair of
    /// each restores the checksum that the one before it must match.
    async fn mend_noted(&self) -> Outcome<()> {
        let mut outcome = Ok(());
        let mut waiting = self.cell.bad_blocks();
        let mut tried = None;
        while let Some(noted) = waiting.pop_last() {
            for number in (noted.number..=self.end_of_run(noted, tried).await).rev() {
                let mended = self.mend(Block::new(noted.file, number)).await;
                if mended == Ok(true) && number == noted.number && number > 0 {
                    waiting.insert(Block::new(noted.file, number - 1));
                }
                outcome = outcome.and(mended.map(drop));
            }
            tried = Some(noted);
        }
        outcome
    }

    /// The number of the last of the bad blocks that follow `block` without a gap, and lie before `limit`.
    async fn end_of_run(&self, mut block: Block, limit: Option<Block>) -> u64 {
        loop {
            let next = Block::new(block.file, block.number + 1);
            if Some(next) == limit || !matches!(self.span_if_bad(next).await, Ok(Some(_))) {
                return block.number;
            }
            block = next;
        }
    }

    async fn mend_from(&self, peer: NodeId, block: Block, span: Range<u64>) -> Outcome<()> {
        let group = self.group;
        let call =
            ReadBlock { group: group.get(), file: block.file, start: span.start, end: span.end };
        let answer = timeout(PEER_MAX, call_peer(self.parts, peer, Kind::ReadBlock(call))).await;
        let copy = answer.map_err(|_| Unavailable("it does not answer".into()))??.part;
        match with_files(self.parts, move |files| files.mend(group, block, &copy)).await? {
            true => Ok(()),
            false => Err(Unavailable("its copy does not match the checksum".into())),
        }
    }

    /// The stored bytes to ask for; `None` if the block is sound, or is not there.
    async fn span_if_bad(&self, block: Block) -> Outcome<Option<Range<u64>>> {
        let group = self.group;
        let checked = with_files(self.parts, move |files| {
            let Some(end) = files.end(group, block.file)? else { return Ok(None) };
            let Some(span) = block.span(end) else { return Ok(None) };
            let bytes = files.stored(group, block.file, span.clone())?;
            Ok((!block.is_sound(end, &bytes)).then_some(span))
        });
        checked.await
    }
}

/// Runs `job` on a worker. Its error proves no damage: a file or a replica may be removed meanwhile.
async fn with_files<T: Send + 'static>(
    parts: &NodeParts,
    job: impl FnOnce(&dyn StateFiles) -> Result<T, StorageError> + Send + 'static,
) -> Outcome<T> {
    let state = parts.state.clone();
    let done = blocking(parts, move || state.copies().files().map(job)).await?;
    let done = done.ok_or_else(|| Refused("its store has no files".into()))?;
    done.map_err(|error| Unavailable(with_causes(&error)))
}
