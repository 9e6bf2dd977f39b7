//! Entry repair: fetches the damaged entries that keep this node's replicas out of service.
//!
//! ```text
//! a rebuild ─notes→ the group's cell → ReadEntry ═link═→ one member after the other → the next rebuild writes them
//! ```
//!
//! Promise: it needs no leader, and neither replica has to be in service. Only an entry of the same index and term is taken,
//! which Raft makes the same entry. What no member has is asked for again, since one may return.
//! Not here: a snapshot in the place of entries that all members have compacted (`repair`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::entry::{EntryKind, LogEntry, Member};
use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, LogIndex, Term};
use polyraft_core::maintenance::PART_BYTES_MAX;
use polyraft_core::maintenance::proto::ReadEntry;
use polyraft_core::maintenance::proto::call::Kind;
use tokio::time::{sleep, timeout};

use crate::control::maintenance::{Outcome, Refused, Unavailable, blocking, call_peer};
use crate::control::own_stores;
use crate::directory::GroupCell;
use crate::directory::bad_entries::MissingEntries;
use crate::messages::supervisor::Supervise;
use crate::node::node_parts::NodeParts;
use crate::runtime::mailbox::deliver_fact;

/// Before entries are asked for again. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// Longest wait for one answer.
const PEER_MAX: Duration = Duration::from_secs(3);

/// Never ends.
pub(super) async fn run(parts: Arc<NodeParts>) {
    let mut logged = BTreeMap::new();
    let mut pause = PAUSE_MIN;
    loop {
        // The replica leaves service a moment after its entries are noted. Damage that comes back must not keep the disk busy.
        sleep(PAUSE_MIN).await;
        let mut failures = BTreeMap::new();
        for (group, cell) in parts.directory.damaged() {
            let Some(missing) = cell.missing_entries() else { continue };
            if let Err(why) = fetch_all(&parts, (group, &cell), missing).await {
                // After a start, the links are not up yet.
                let is_lasting = pause == PAUSE_MAX;
                if is_lasting && logged.get(&group) != Some(&why) {
                    tracing::error!(%group, %why, "no peer has sent a damaged entry");
                    logged.insert(group, why.clone());
                }
                failures.insert(group, why);
            } else if let Some(supervisor) = parts.supervisor() {
                deliver_fact(&supervisor, Supervise);
            }
        }
        logged.retain(|group, _| failures.contains_key(group));
        if failures.is_empty() {
            parts.directory.next_bad_entry().await;
        } else if timeout(pause, parts.directory.next_bad_entry()).await.is_err() {
            pause = (2 * pause).min(PAUSE_MAX);
            continue;
        }
        pause = PAUSE_MIN;
    }
}

/// Works from both ends, up to an entry that nobody sends. A snapshot must reach the last missing one, and a recovery ends
/// before the first.
async fn fetch_all(
    parts: &NodeParts,
    (group, cell): (GroupId, &GroupCell),
    MissingEntries { mut terms, mut members }: MissingEntries,
) -> Outcome<()> {
    if parts.apart().contains(&group) {
        return Err(Refused("the cluster has another group of its id".into()));
    }
    members.retain(|member| member.node != parts.node);
    let mut outcome = Ok(());
    for take in [BTreeMap::pop_last, BTreeMap::pop_first] {
        while let Some(place) = take(&mut terms) {
            match fetch_from_any(parts, group, &mut members, place).await {
                Ok(entry) => cell.note_fetched(entry),
                Err(why) => {
                    outcome = Err(why);
                    break;
                }
            }
        }
    }
    outcome
}

/// A member that fails goes to the end of `members`, so that a silent one does not delay each entry.
async fn fetch_from_any(
    parts: &NodeParts,
    group: GroupId,
    members: &mut [Member],
    (index, term): (LogIndex, Term),
) -> Outcome<LogEntry> {
    let mut report = format!("entry {index} of term {term}");
    for _ in 0..members.len() {
        match fetch(parts, group, members[0], (index, term)).await {
            Ok(entry) => return Ok(entry),
            Err(why) => report = format!("{report}; from node {}: {why}", members[0].node),
        }
        members.rotate_left(1);
    }
    Err(Unavailable(report))
}

async fn fetch(
    parts: &NodeParts,
    group: GroupId,
    member: Member,
    (index, term): (LogIndex, Term),
) -> Outcome<LogEntry> {
    let mut data = Vec::new();
    loop {
        let call = Kind::ReadEntry(ReadEntry {
            group: group.get(),
            replica: member.replica.get(),
            index: index.get(),
            term: term.get(),
            offset: data.len() as u64,
        });
        let answer = timeout(PEER_MAX, call_peer(parts, member.node, call)).await;
        let answer = answer.map_err(|_| Unavailable("it does not answer".into()))??.part;
        let (kind, part) = match &answer[..] {
            [0, part @ ..] => (EntryKind::Normal, part),
            [1, part @ ..] => (EntryKind::ConfChange, part),
            _ => return Err(Refused("it answers something else".into())),
        };
        data.extend_from_slice(part);
        if part.len() < PART_BYTES_MAX {
            return Ok(LogEntry { index, term, kind, data: data.into() });
        }
    }
}

/// This node's answer to a peer: the entry's kind, and a part of its data.
pub(super) async fn answer(parts: &NodeParts, call: ReadEntry) -> Outcome<Bytes> {
    let (group, index) = (GroupId::new(call.group), LogIndex::new(call.index));
    let is_asked = |cell: &Arc<GroupCell>| cell.with_status(|it| it.replica.get() == call.replica);
    if parts.directory.group(group).filter(is_asked).is_none() || parts.apart().contains(&group) {
        return Err(Refused("it has no such replica".into()));
    }
    let (reader, end) = (own_stores::actors(parts)?.reader, call.index.saturating_add(1));
    let read = blocking(parts, move || reader.entries(group, index..LogIndex::new(end), 0)).await?;
    let is_same = |it: &LogEntry| it.term.get() == call.term;
    let entry = read.map_err(|error| Refused(with_causes(&error)))?.pop().filter(is_same);
    let entry = entry.ok_or_else(|| Refused("its log lacks it".into()))?;
    let rest = usize::try_from(call.offset).ok().and_then(|at| entry.data.get(at..));
    let rest = rest.ok_or_else(|| Refused(format!("the entry has no byte {}", call.offset)))?;
    let kind = u8::from(entry.kind == EntryKind::ConfChange);
    Ok([&[kind], &rest[..rest.len().min(PART_BYTES_MAX)]].concat().into())
}
