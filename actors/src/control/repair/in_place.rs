//! In place: a snapshot replaces a damaged state, while the replica keeps its id, its vote and its log.
//!
//! ```text
//! the leader, or else any member, is verified → its snapshot lands beside the state → the supervisor installs it → the log is replayed
//! ```
//!
//! So it needs no registry, no change of members and no quorum.
//!
//! Promise: the damaged state stays until the snapshot is whole, unless it cannot even say where its rows are.

use polyraft_core::error::with_causes;
use polyraft_core::ids::{LogIndex, NodeId};
use polyraft_core::ports::RestoredLog;
use tokio::time::sleep;

use super::{PAUSE, Repair};
use crate::control::maintenance::{
    Outcome, Refused, Unavailable, blocking, is_connected, positions,
};
use crate::control::own_stores;
use crate::messages::snapshot::FetchSnapshot;
use crate::runtime::mailbox::{ActorKind, offer};

impl Repair {
    /// A replica that has left its group gets no new state. Nor does one whose id the cluster uses for another group.
    /// A bad block has a repair of its own, and a snapshot would keep it.
    pub(super) fn may_repair_in_place(&self) -> bool {
        self.parts.has_only_damage(self.group, &self.cell)
            && self.cell.are_retired_gone()
            && !self.cell.has_left()
            && !self.cell.is_stopped_by_block()
            && !self.parts.apart().contains(&self.group)
    }

    /// Fetches one snapshot, and waits for its end.
    pub(super) async fn repair_in_place(&mut self) -> Outcome<()> {
        let (parts, group) = (self.parts.clone(), self.group);
        let (log, _) = self.read_own().await?;
        let from = self.verified_source(&log).await?;
        // That may have taken hours.
        let (log, has_index) = self.read_own().await?;
        let missing = self.cell.missing_entries().and_then(|mut it| it.terms.pop_last());
        let needed = missing.map_or(log.compacted.index, |(index, _)| index);
        self.check_reaches(from, needed).await?;
        self.check_due()?;
        if !self.may_repair_in_place() || !self.cell.await_repair(needed) {
            return Ok(());
        }
        let fetched = async {
            if !has_index && !parts.is_receiving(group) {
                tracing::warn!(%group, "a damaged state has no readable index, and is deleted first");
                own_stores::remove_state(&parts, group).await?;
            }
            tracing::warn!(%group, %from, "a damaged replica gets a new state, and keeps its log");
            self.fetch(from).await;
            Ok(())
        };
        let fetched = fetched.await;
        match self.cell.end_wait_for_repair() {
            true => fetched.and(Err(Refused(format!("no snapshot of node {from} is installed")))),
            false => Ok(()),
        }
    }

    /// The replica's log, and whether its state has a readable index. Fails unless both may be used.
    async fn read_own(&self) -> Outcome<(RestoredLog, bool)> {
        let _turn = self.limits.calls.acquire().await;
        let (state, group) = (self.parts.state.clone(), self.group);
        let log = own_stores::log_of(&self.parts, group).await?;
        self.check_store(log.identity.replica)?;
        match blocking(&self.parts, move || state.copies().applied_index(group)).await? {
            Ok(applied) if applied > log.last => {
                Err(Refused("its log ends before its state, and must not vote again".into()))
            }
            Ok(_) => Ok((log, true)),
            Err(error) if error.is_damage() => Ok((log, false)),
            Err(error) => Err(Unavailable(with_causes(&error))),
        }
    }

    /// Fails unless the source's state reaches the part of this replica's log that can be read.
    async fn check_reaches(&self, source: NodeId, needed: LogIndex) -> Outcome<()> {
        let _turn = self.limits.calls.acquire().await;
        let (replicas, _) = positions::of_group(&self.parts, self.group, false).await;
        match replicas.0.get(&source) {
            Some(position) if position.applied >= needed.get() => Ok(()),
            Some(_) => Err(Refused(format!(
                "node {source} lacks entries that are compacted or damaged here"
            ))),
            None => Err(Unavailable(format!("node {source} does not answer"))),
        }
    }

    async fn fetch(&self, from: NodeId) {
        let (parts, group) = (&self.parts, self.group);
        if let Some(transfer) = parts.directory.snapshot_transfer() {
            let _ =
                offer(&transfer, ActorKind::Copier, FetchSnapshot { group, from, create: None });
        }
        sleep(PAUSE).await;
        // A transfer without progress gives up by itself.
        while parts.is_receiving(group) {
            sleep(PAUSE).await;
        }
    }

    /// The leader if there is one, since no other replica sends a snapshot then. Otherwise the first sound member.
    async fn verified_source(&mut self, log: &RestoredLog) -> Outcome<NodeId> {
        let (own, leader) = (self.parts.node, self.leader());
        let members = log.configuration.members.iter().map(|member| member.node);
        let mut sources = Vec::from_iter(members.filter(|node| {
            *node != own && leader.is_none_or(|it| it == *node) && is_connected(&self.parts, *node)
        }));
        // The one that was read last comes last: it has failed, or its snapshot has.
        sources.sort_by_key(|node| self.last_read.is_some_and(|(last, _)| last == *node));
        let mut outcome = Err(Unavailable("no other replica is in reach".into()));
        for source in sources {
            outcome = self.verify(source).await.map(|()| source);
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }
}
