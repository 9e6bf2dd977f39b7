//! Moment: finds the entries at which a backup's groups have stood together, and has their replicas pin a pass there.
//!
//! ```text
//! which groups? → wait for leaders → hold proposals, and ask until two rounds agree → pin → release
//! ```
//!
//! Promise: a hold lapses by itself, and no idle group is woken.
//! Not here: why the entries are of one moment ([`polyraft_core::maintenance::moment`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::maintenance::moment::{entry_between, last_entry};
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::proto::{Answer, Hold, PinPasses, Surveyed};
use polyraft_core::maintenance::survivors::Survivors;
use polyraft_core::mutation::Mutation;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{call, positions};
use crate::node::node_parts::NodeParts;

/// Longest hold that a node agrees to.
const HOLD_MAX: Duration = Duration::from_secs(5);
/// Longest wait for a node while nothing is held.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Longest wait for groups that elect a leader.
const ELECTION_MAX: Duration = Duration::from_secs(5);
const ELECTION_POLL: Duration = Duration::from_millis(200);

/// The result of [`find`].
#[derive(Debug, Default)]
pub struct Found {
    /// The index and the term of each group that has stood still.
    pub entries: BTreeMap<u64, (u64, u64)>,
    /// The groups of which most voters are down.
    pub without_quorum: BTreeSet<u64>,
    /// When it was, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// How long proposals were held.
    pub held: Duration,
}

/// The nodes that have answered every round so far, and what they have said last.
struct Rounds<'p> {
    parts: &'p Arc<NodeParts>,
    nodes: BTreeSet<NodeId>,
    groups: BTreeMap<u64, Survivors>,
}

impl Rounds<'_> {
    fn hold(&self, hold: Duration) -> Kind {
        let groups = self.groups.keys().copied().collect();
        Kind::Hold(Hold { groups, duration_ms: hold.as_millis() as u64 })
    }

    /// Holds the groups' proposals for this long, and asks how far they are. Returns what the round before has found.
    async fn next(&mut self, hold: Duration, wait: Duration) -> BTreeMap<u64, Survivors> {
        let answers = ask(self.parts, &self.nodes, self.hold(hold), wait).await;
        let blank = self.groups.keys().map(|group| (*group, Survivors::default())).collect();
        let earlier = std::mem::replace(&mut self.groups, blank);
        self.nodes = answers.keys().copied().collect();
        for (node, answer) in answers {
            for position in answer.surveyed.unwrap_or_default().positions {
                self.groups.entry(position.group).or_default().0.insert(node, position);
            }
        }
        earlier
    }
}

/// Holds the groups of a backup for `hold_max` at most, and pins the next pass of those that have stood still.
///
/// # Cancellation
/// Dropping the future is safe.
pub async fn find(parts: &Arc<NodeParts>, backup: u64, hold_max: Duration) -> Found {
    let hold_max = hold_max.min(HOLD_MAX);
    let tracked = tell_all(parts, Kind::RenewBackup(backup)).await;
    let nodes = BTreeSet::from_iter(tracked.keys().copied());
    let groups = tracked.into_values().flat_map(|it| it.groups).map(|it| (it, Default::default()));
    let mut rounds = Rounds { parts, nodes: nodes.clone(), groups: groups.collect() };
    let elects = |it: &Survivors| it.is_quorum(|_| true) && last_entry(it).is_none();
    let until = Instant::now() + ELECTION_MAX;
    rounds.next(Duration::ZERO, ANSWER_MAX).await;
    while rounds.groups.values().any(elects) && Instant::now() < until {
        sleep(ELECTION_POLL).await;
        rounds.next(Duration::ZERO, ANSWER_MAX).await;
    }
    let without_quorum = rounds.groups.iter().filter(|(_, it)| !it.is_quorum(|_| true));
    let without_quorum = without_quorum.map(|(group, _)| *group).collect();
    let mut found = Found { without_quorum, ..Found::default() };

    let began = Instant::now();
    // A third of the hold is left for the pins.
    while began.elapsed() < hold_max * 2 / 3 {
        let left = hold_max.saturating_sub(began.elapsed());
        found.time_ms = parts.time_ms();
        let earlier = rounds.next(left, left * 2 / 3).await;
        let entry = |(id, later): (&u64, _)| Some((*id, entry_between(earlier.get(id)?, later)?));
        found.entries = rounds.groups.iter().filter_map(entry).collect();
        if rounds.groups.values().filter_map(last_entry).count() == found.entries.len() {
            break;
        }
    }
    let (groups, indexes) = found.entries.iter().map(|(group, it)| (*group, it.0)).unzip();
    let pin = Kind::PinPasses(PinPasses { backup, groups, indexes });
    // Before the release: no replica has an entry behind its pin yet.
    ask(parts, &nodes, pin, ANSWER_MAX).await;
    ask(parts, &nodes, rounds.hold(Duration::ZERO), ANSWER_MAX).await;
    Found { held: began.elapsed().min(hold_max), ..found }
}

/// Makes a call of every node, and returns the answers that come within 3 s.
pub async fn tell_all(parts: &Arc<NodeParts>, question: Kind) -> BTreeMap<NodeId, Answer> {
    let nodes = parts.peers().into_iter().chain([parts.node]).collect();
    ask(parts, &nodes, question, ANSWER_MAX).await
}

async fn ask(
    parts: &Arc<NodeParts>,
    nodes: &BTreeSet<NodeId>,
    question: Kind,
    wait: Duration,
) -> BTreeMap<NodeId, Answer> {
    let mut asked = JoinSet::new();
    for &node in nodes {
        let (parts, question) = (parts.clone(), question.clone());
        asked.spawn(async move {
            Some((node, timeout(wait, call(&parts, node, question)).await.ok()?.ok()?))
        });
    }
    asked.join_all().await.into_iter().flatten().collect()
}

/// This node's answer to a hold.
pub(super) fn hold(parts: &NodeParts, call: &Hold) -> Surveyed {
    let until = parts.clock.now().after(Duration::from_millis(call.duration_ms).min(HOLD_MAX));
    let cells = call.groups.iter().filter_map(|id| parts.directory.group(GroupId::new(*id)));
    let positions = cells.filter(|cell| cell.is_stored()).map(|cell| {
        if !Mutation::MomentUnchecked.is_on() {
            cell.hold_proposals(until);
        }
        positions::published(&cell.status())
    });
    Surveyed { positions: positions.collect(), ..Surveyed::default() }
}
