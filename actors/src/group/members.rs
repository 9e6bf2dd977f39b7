//! Members: what a reconciler asks of a group that is led here, and a recovery of one without a quorum.
//!
//! Not here: what it wants ([`polyraft_core::cluster::reconciler`]), and whether that is possible now
//! ([`polyraft_core::raft::replica`]).

use actix::prelude::*;

use crate::group::Group;
use crate::messages::group::{ChangeMembers, CommitAll, GetLatestChange, GetProgress};

impl Handler<GetProgress> for Group {
    type Result = ();

    fn handle(&mut self, GetProgress { reply }: GetProgress, _: &mut Self::Context) {
        // An Err means that the reconciler has stopped waiting.
        let _ = reply.send(self.replica().progress());
    }
}

impl Handler<GetLatestChange> for Group {
    type Result = ();

    fn handle(&mut self, GetLatestChange { reply }: GetLatestChange, _: &mut Self::Context) {
        let _ = reply.send(self.replica.latest_change());
    }
}

impl Handler<ChangeMembers> for Group {
    type Result = ();

    fn handle(&mut self, message: ChangeMembers, _: &mut Self::Context) {
        let ChangeMembers { seen, change } = message;
        if self.replica.status().configuration.index == seen {
            // The reconciler asks again.
            let replica = self.replica();
            let proposed =
                replica.test_next_voters(&change).then(|| replica.propose_members(&change));
            tracing::debug!(group = %self.id, ?change, ?proposed, "change of members");
            self.dirty = true;
        }
    }
}

impl Handler<CommitAll> for Group {
    type Result = ();

    fn handle(&mut self, _: CommitAll, _: &mut Self::Context) {
        self.replica().commit_all();
        self.dirty = true;
    }
}
