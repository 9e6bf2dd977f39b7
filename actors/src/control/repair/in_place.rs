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
use polyraft_core::maintenance::MaintenanceError;
use polyraft_core::ports::RestoredLog;
use tokio::time::sleep;

use super::{PAUSE, Repair};
use crate::control::maintenance::{Outcome, Refused, Unavailable, blocking, is_connected};
use crate::messages::snapshot::FetchSnapshot;
use crate::runtime::mailbox::{ActorKind, offer};
use crate::supervisor::rebuild::{self, RebuildError};

impl Repair {
    /// A replica that has left its group gets no new state. Nor does one whose id the cluster uses for another group.
    /// A bad block has a repair of its own, and a snapshot would keep it.
    pub(super) fn may_repair_in_place(&self) -> bool {
        self.parts.has_only_damage(self.group, &self.cell)
            && !self.cell.has_left()
            && !self.cell.is_stopped_by_block()
            && !self.parts.apart().contains(&self.group)
    }

    /// Fetches one snapshot, and waits for its end.
    pub(super) async fn repair_in_place(&mut self) -> Outcome<()> {
        let (parts, group) = (self.parts.clone(), self.group);
        let actors = parts.actors().ok_or_else(|| failed(RebuildError::Interrupted))?;
        let log =
            rebuild::restore(&actors, group, LogIndex::new(u64::MAX)).await.map_err(failed)?;
        self.check_store(log.identity.replica)?;
        let state = parts.state.clone();
        let applied = blocking(&parts, move || state.copies().applied(group)).await?;
        if applied.as_ref().is_ok_and(|(index, _)| *index > log.last) {
            return Err(Refused("its log ends before its state, and must not vote again".into()));
        }
        let from = self.verified_source(&log).await?;
        // That may have taken hours.
        self.check_store(log.identity.replica)?;
        self.check_due()?;
        if !self.may_repair_in_place() || !self.cell.await_repair(log.compacted.index) {
            return Ok(());
        }
        if applied.is_err() && !self.is_receiving() {
            tracing::warn!(%group, "a damaged state has no readable index, and is deleted first");
            rebuild::remove_state(&actors, &self.cell, group).await.map_err(failed)?;
        }
        tracing::warn!(%group, %from, "a damaged replica gets a new state, and keeps its log");
        if let Some(transfer) = parts.directory.snapshot_transfer() {
            let _ =
                offer(&transfer, ActorKind::Copier, FetchSnapshot { group, from, create: None });
        }
        sleep(PAUSE).await;
        while self.is_receiving() {
            sleep(PAUSE).await;
        }
        match self.cell.repair_from() {
            None => Ok(()),
            Some(_) => Err(Refused(format!("no snapshot of node {from} has reached its log yet"))),
        }
    }

    fn is_receiving(&self) -> bool {
        self.parts.incoming_snapshots().iter().any(|it| it.group == self.group)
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

fn failed(error: RebuildError) -> MaintenanceError {
    match error {
        RebuildError::Interrupted => Unavailable(error.to_string()),
        _ => Refused(with_causes(&error)),
    }
}
