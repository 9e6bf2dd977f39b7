//! Block repair: fetches the bad blocks of this node's state files from peers, and writes them in place.
//!
//! ```text
//! any read ─notes→ the group's cell → check again → ReadBlock ═link═→ one peer after the other → StateFiles::mend
//! ```
//!
//! Promise: it needs no leader, and neither replica has to be in service. Only bytes that match this replica's own checksums are
//! written. A block that no peer has stays noted and is asked for again, since a peer may return.
//! A short or missing file is a run of bad blocks, of which the store reports the last.
//! Beside the repair, new damage has the ends of all other files checked, and a leader with lasting damage makes way for a peer.

use std::collections::{BTreeMap, BTreeSet};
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
use polyraft_core::ports::files::{BLOCK_BYTES, Block, DATA_BYTES, StateFiles};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::control::leader_calls;
use crate::control::maintenance::{
    Outcome, Refused, Unavailable, blocking, call_peer, is_connected, positions,
};
use crate::directory::GroupCell;
use crate::node::node_parts::NodeParts;

/// Before blocks are asked for again. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Longest wait for one peer.
const PEER_MAX: Duration = Duration::from_secs(3);
/// Damage or a failure that is younger may be over in a moment: after a start, the links are not up yet.
const LASTING: Duration = Duration::from_secs(3);
/// Between two checks of the ends of all files.
const CHECK_PAUSE: Duration = Duration::from_secs(10);
/// Between two looks at who leads the damaged groups.
const LEADER_PAUSE: Duration = Duration::from_secs(1);
/// Before a replica gives up leadership again, which has come back to it.
const TRANSFER_PAUSE: Duration = Duration::from_secs(30);
/// Bad blocks that a leader asks for, to find a successor.
const PROBES_MAX: usize = 4;

/// Never ends.
pub(super) async fn run(parts: Arc<NodeParts>) {
    let (new_damage, any_damage) = (Notify::new(), Notify::new());
    tokio::join!(
        mend_all(&parts, &new_damage, &any_damage),
        check_other_files(&parts, &new_damage),
        shed_leadership(&parts, &any_damage),
    );
}

/// Repairs the blocks that are noted, one at a time.
async fn mend_all(parts: &NodeParts, new_damage: &Notify, any_damage: &Notify) {
    let mut failing_since = BTreeMap::<GroupId, Instant>::new();
    let mut pause = PAUSE_MIN;
    loop {
        let failed_before = std::mem::take(&mut failing_since);
        for (group, cell) in parts.directory.groups() {
            if cell.bad_blocks().is_empty() {
                continue;
            }
            any_damage.notify_one();
            if pause == PAUSE_MIN {
                new_damage.notify_one();
            }
            let repair = BlockRepair { parts, group, cell: &cell };
            if let Err(why) = repair.mend_or_accept().await {
                let since = failed_before.get(&group).copied().unwrap_or_else(Instant::now);
                if since.elapsed() >= LASTING {
                    tracing::error!(%group, %why, "reads of a damaged state file keep failing");
                }
                failing_since.insert(group, since);
            }
        }
        if failing_since.is_empty() {
            parts.directory.next_bad_block().await;
        } else if timeout(pause, parts.directory.next_bad_block()).await.is_err() {
            pause = (2 * pause).min(PAUSE_MAX);
            continue;
        }
        pause = PAUSE_MIN;
    }
}

/// Files are seldom lost alone, and nothing may read the others for a long time.
async fn check_other_files(parts: &NodeParts, new_damage: &Notify) {
    loop {
        new_damage.notified().await;
        for (group, cell) in parts.directory.groups() {
            let repair = BlockRepair { parts, group, cell: &cell };
            if !cell.is_out()
                && let Err(why) = repair.check_last_blocks().await
            {
                tracing::warn!(%group, %why, "state files cannot be checked");
            }
        }
        sleep(CHECK_PAUSE).await;
    }
}

/// Gives up the leadership of groups whose damage lasts, whether their repair is long, fails, or waits for its turn.
async fn shed_leadership(parts: &NodeParts, any_damage: &Notify) {
    let mut due_at = BTreeMap::<GroupId, Instant>::new();
    loop {
        if due_at.is_empty() {
            any_damage.notified().await;
        }
        let due_before = std::mem::take(&mut due_at);
        for (group, cell) in parts.directory.groups() {
            if cell.bad_blocks().is_empty() {
                continue;
            }
            let now = Instant::now();
            let mut due = due_before.get(&group).copied().unwrap_or(now + LASTING);
            if due <= now && cell.with_status(|it| it.leader == Some(parts.node)) {
                due = now + LASTING;
                let repair = BlockRepair { parts, group, cell: &cell };
                if let Some(to) = repair.successor().await {
                    tracing::warn!(%group, %to, "a leader with a damaged state file makes way");
                    leader_calls::ask_here(parts, group, Some(to)).await;
                    due = now + TRANSFER_PAUSE;
                }
            }
            due_at.insert(group, due);
        }
        sleep(LEADER_PAUSE).await;
    }
}

/// This node's answer to a peer, which checks the bytes itself. A block that is bad here too is noted.
pub(super) async fn answer(parts: &NodeParts, call: ReadBlock) -> Outcome<Bytes> {
    let ReadBlock { group, file, start, end } = call;
    if end.checked_sub(start).is_none_or(|bytes| bytes > PART_BYTES_MAX as u64) {
        return Err(Refused(format!("bytes {start} to {end} are no block")));
    }
    if let Some(cell) = parts.directory.group(GroupId::new(group)).filter(|_| end > start) {
        let block = Block::new(file, (end - 1) / BLOCK_BYTES);
        let repair = BlockRepair { parts, group: GroupId::new(group), cell: &cell };
        // A file with known damage has its neighbouring blocks checked by its own repair.
        if cell.unrepaired_for(file).is_none()
            && matches!(repair.span_if_bad(block).await, Ok(Some(_)))
        {
            cell.note_bad_block(block);
        }
    }
    let read = with_files(parts, move |files| files.stored(GroupId::new(group), file, start..end));
    // A replica that is behind, or has removed the file, answers zeros.
    read.await.map(Bytes::from).map_err(|why| why.about("it cannot read the block"))
}

/// Whether this node is connected to a majority of a replica's group, itself included.
pub(super) fn reaches_most_members(parts: &NodeParts, cell: &GroupCell) -> bool {
    let members = cell.with_status(|status| status.configuration.members.clone());
    let reached = members.iter().filter(|it| is_connected(parts, it.node));
    2 * reached.count() > members.len()
}

/// The repair of one replica's blocks.
pub(super) struct BlockRepair<'a> {
    pub parts: &'a NodeParts,
    pub group: GroupId,
    pub cell: &'a GroupCell,
}

impl BlockRepair<'_> {
    /// Repairs one block, if it is bad.
    pub async fn mend(&self, block: Block) -> Outcome<()> {
        let Some(span) = self.span_if_bad(block).await? else {
            self.cell.forget_bad_block(block, false);
            return Ok(());
        };
        self.cell.note_bad_block(block);
        self.mend_from_any(&mut self.peers(), block, span).await?;
        tracing::warn!(group = %self.group, %block, "a state file is repaired");
        self.cell.forget_bad_block(block, true);
        Ok(())
    }

    /// Repairs the noted blocks from peers, or else from a file that an operator has accepted.
    async fn mend_or_accept(&self) -> Outcome<()> {
        let Err(why) = self.mend_noted().await else { return Ok(()) };
        let group = self.group;
        let noted = self.cell.bad_blocks();
        let mut has_accepted = false;
        for file in BTreeSet::from_iter(noted.iter().map(|block| block.file)) {
            if with_files(self.parts, move |files| files.take_accepted(group, file)).await? {
                has_accepted = true;
                self.review(file).await?;
            }
        }
        if has_accepted { self.mend_noted().await } else { Err(why) }
    }

    /// Notes which blocks of a file are still bad. One noted block may have stood for all of them.
    async fn review(&self, file: u64) -> Outcome<()> {
        let group = self.group;
        let end = with_files(self.parts, move |files| files.end(group, file)).await?;
        for number in (0..end.map_or(0, |end| end.stored.div_ceil(BLOCK_BYTES))).rev() {
            let block = Block::new(file, number);
            match self.span_if_bad(block).await? {
                Some(_) => self.cell.note_bad_block(block),
                None => self.cell.forget_bad_block(block, true),
            }
        }
        Ok(())
    }

    /// Tries every noted block and its bad neighbours, and returns the first error. Later blocks come first: the repair of
    /// each restores the checksum that the one before it must match.
    async fn mend_noted(&self) -> Outcome<()> {
        let mut outcome = Ok(());
        let mut tried = None;
        for noted in self.cell.bad_blocks().into_iter().rev() {
            let last = self.end_of_run(noted, tried).await;
            outcome = outcome.and(self.mend_run(noted, last).await);
            tried = Some(noted);
        }
        outcome
    }

    /// Tries the blocks from `last` back to `noted`, and goes on for as long as it repairs one. `noted` stands for them all
    /// meanwhile, so a whole file is reported once, and without a break.
    async fn mend_run(&self, noted: Block, last: u64) -> Outcome<()> {
        let mut peers = self.peers();
        let mut repaired = 0_u64;
        let mut lowest_failure = None;
        for number in (0..=last).rev() {
            let block = Block::new(noted.file, number);
            let was_bad = match self.span_if_bad(block).await {
                Ok(Some(span)) => self.mend_from_any(&mut peers, block, span).await.map(|()| true),
                unchanged => unchanged.map(|_| false),
            };
            let is_repaired = was_bad == Ok(true);
            if is_repaired {
                repaired += 1;
                self.cell.forget_failures(noted.file);
            }
            if let Err(why) = was_bad {
                lowest_failure = Some((block, why));
            }
            if !is_repaired && number <= noted.number {
                break;
            }
        }
        if repaired > 0 {
            tracing::warn!(group = %self.group, block = %noted, repaired, "a state file is repaired");
        }
        if lowest_failure.as_ref().is_none_or(|(block, _)| *block != noted) {
            self.cell.forget_bad_block(noted, repaired > 0);
        }
        let Some((block, why)) = lowest_failure else { return Ok(()) };
        match reaches_most_members(self.parts, self.cell) {
            true => self.cell.note_unrepaired(block),
            // A node that is cut off, or has started first, knows nothing of the other copies.
            false => self.cell.note_bad_block(block),
        }
        Err(why)
    }

    /// The number of the last of the bad blocks that follow `block`, and lie before `limit`. Only another file's blocks, which
    /// are sound in themselves, may lie between them.
    async fn end_of_run(&self, mut block: Block, limit: Option<Block>) -> u64 {
        loop {
            let (file, next) = ((self.group, block.file), (block.number + 1) * DATA_BYTES);
            let read = with_files(self.parts, move |files| Ok(files.read_own(file, (next, 1))));
            let bad = read.await.ok().and_then(Result::err).and_then(|error| Block::of(&error));
            // The error may name an earlier block, at which masking has stopped.
            match bad.filter(|bad| *bad > block && limit.is_none_or(|limit| *bad < limit)) {
                Some(bad) => block = bad,
                None => return block.number,
            }
        }
    }

    /// Notes the last block of each file that is short or missing, unless its repair has begun.
    async fn check_last_blocks(&self) -> Outcome<()> {
        let group = self.group;
        for (file, end) in with_files(self.parts, move |files| files.ends(group)).await? {
            let last = Block::new(file, end.stored.saturating_sub(1) / BLOCK_BYTES);
            if self.cell.unrepaired_for(file).is_none() && self.span_if_bad(last).await?.is_some() {
                self.cell.note_bad_block(last);
            }
        }
        Ok(())
    }

    /// A voter in sync that can read one of the first bad blocks. So damage that all replicas share moves no leader.
    async fn successor(&self) -> Option<NodeId> {
        let led = self.parts.directory.leaders.of(self.group)?;
        let peers = Vec::from_iter(led.in_sync().filter(|node| *node != self.parts.node));
        for block in self.cell.bad_blocks().into_iter().take(PROBES_MAX) {
            for &peer in &peers {
                if self.is_sound_on(peer, block).await == Ok(true) {
                    return Some(peer);
                }
            }
        }
        None
    }

    /// Whether a peer's block matches its checksum there. That is too little for a repair.
    async fn is_sound_on(&self, peer: NodeId, block: Block) -> Outcome<bool> {
        let group = self.group;
        let end = with_files(self.parts, move |files| files.end(group, block.file)).await?;
        let Some(end) = end else { return Ok(false) };
        let Some(span) = block.span(end) else { return Ok(false) };
        let copy = self.fetch(peer, block, span).await?;
        Ok(block.checked(group, end, copy.to_vec()).is_some())
    }

    fn peers(&self) -> Vec<NodeId> {
        let nodes = positions::nodes_of(self.parts, self.group);
        nodes.into_iter().filter(|node| *node != self.parts.node).collect()
    }

    /// A peer that fails goes to the end of `peers`, so that a silent one does not delay each block of a run.
    async fn mend_from_any(
        &self,
        peers: &mut [NodeId],
        block: Block,
        span: Range<u64>,
    ) -> Outcome<()> {
        let mut report = format!("{block} is bad, and no peer has repaired it");
        for _ in 0..peers.len() {
            let peer = peers[0];
            let Err(why) = self.mend_from(peer, block, span.clone()).await else { return Ok(()) };
            report = format!("{report}; from node {peer}: {why}");
            peers.rotate_left(1);
        }
        Err(Unavailable(report))
    }

    async fn fetch(&self, peer: NodeId, block: Block, span: Range<u64>) -> Outcome<Bytes> {
        let group = self.group;
        let call =
            ReadBlock { group: group.get(), file: block.file, start: span.start, end: span.end };
        let answer = timeout(PEER_MAX, call_peer(self.parts, peer, Kind::ReadBlock(call))).await;
        Ok(answer.map_err(|_| Unavailable("it does not answer".into()))??.part)
    }

    async fn mend_from(&self, peer: NodeId, block: Block, span: Range<u64>) -> Outcome<()> {
        let group = self.group;
        let copy = self.fetch(peer, block, span).await?;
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
            // A file that was removed meanwhile reads as zeros.
            let is_bad = block.checked(group, end, bytes).is_none()
                && files.end(group, block.file)?.is_some();
            Ok(is_bad.then_some(span))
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
