//! Usurped: a leader loses touch, and another one takes its place. Who goes on reading at the first misses nothing.

use polyraft_core::status::Role;
use polyraft_core::wire::message::{Body, Envelope, RaftKind, RaftMessage};
use polyraft_storage::journal::JournalOptions;

use super::Failure;
use super::world::{Seat, World};
use crate::sim::host::{GROUP, Sabotage};

/// Ticks in which the leader reads while all is well.
const BEFORE_TICKS: u64 = 4;

/// How a leader loses touch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// It stands still, and does not know for how long.
    Paused,
    /// Nobody hears it, nor it anybody.
    Cut,
    /// Its last followers start anew, and do not hear it.
    Forgotten,
    /// It transfers leadership, and hears no more of it.
    Transferred,
    /// The same, but its order arrives only after it has given the transfer up.
    TransferredLate,
    /// Its last followers are rebuilt in processes that go on, and do not hear it.
    Rebuilt,
    /// It is cut off, and its followers get outdated denials that it leads.
    Denied,
}

const WAYS: [Way; 7] = [
    Way::Paused,
    Way::Cut,
    Way::Forgotten,
    Way::Transferred,
    Way::TransferredLate,
    Way::Rebuilt,
    Way::Denied,
];

impl World {
    /// Among three or more, one follower campaigns as often as it may.
    pub fn usurp(&mut self) -> Result<(), Failure> {
        let way = self.dice.pick(&WAYS);
        let timeout = u64::from(self.election_ticks);
        let Some(at) = self.leader().filter(|_| self.in_service().count() >= 3) else {
            return Ok(());
        };
        let others: Vec<_> = (0..self.seats.len()).filter(|other| *other != at).collect();
        // On the slowest clock a lease lasts longest.
        others.iter().for_each(|other| self.seats[*other].clock.rate = 1_090);
        self.seats[at].clock.rate = 910;
        self.read_for(at, BEFORE_TICKS)?;
        self.history.note(format_args!("n{} loses touch: {way:?}", at + 1));
        let keeps_some = matches!(way, Way::Forgotten | Way::Rebuilt);
        let (sticky, lost) = others.split_at(usize::from(keeps_some) * self.seats.len() / 2);
        self.lose_touch(way, at, lost)?;
        for tick in 0..4 * timeout {
            // By then the others have waited for it long enough.
            for follower in sticky.iter().filter(|_| tick == timeout) {
                if way == Way::Rebuilt {
                    self.rebuild(*follower)?;
                } else {
                    self.crash(*follower)?;
                    self.restart_if_needed(*follower)?;
                }
                self.lose_follower(at, *follower);
            }
            self.usurper_goes_on(*others.last().expect("there are three"))?;
            // When it wakes, what has arrived meanwhile waits behind the read.
            if self.seats[at].clock.paused_until <= self.now() + 1 {
                self.read(at)?;
                self.take(at)?;
            }
            self.pass()?;
        }
        self.network.heal();
        self.seats.iter_mut().for_each(|seat| seat.clock.rate = 1_000);
        Ok(())
    }

    /// The leader at `at` loses touch with `others`.
    fn lose_touch(&mut self, way: Way, at: usize, others: &[usize]) -> Result<(), Failure> {
        let timeout = u64::from(self.election_ticks);
        match way {
            Way::Paused => {
                let pause = timeout + 1 + self.dice.below(2 * timeout);
                self.seats[at].clock.paused_until = self.now() + pause;
                return Ok(());
            }
            Way::Cut | Way::Forgotten | Way::Rebuilt => {}
            Way::Denied => {
                for replica in self.seats.iter_mut().filter_map(|seat| seat.host.replica_mut()) {
                    replica.on_denied(replica.status().term);
                }
            }
            Way::Transferred | Way::TransferredLate => {
                self.transfer_leadership(at, *others.last().expect("there are three"))?;
                if way == Way::TransferredLate {
                    self.network.delay_transfers(self.now() + 2 * timeout + 1);
                    self.read_for(at, 2 * timeout)?;
                }
            }
        }
        self.part(at, others);
        Ok(())
    }

    /// A replica's actor dies, perhaps before it has published its leader, and is rebuilt from storage.
    fn rebuild(&mut self, at: usize) -> Result<(), Failure> {
        let Seat { host, commit_before, .. } = &mut self.seats[at];
        let Some(mut before) = host.replica().map(|replica| replica.status()) else {
            return Ok(());
        };
        *commit_before = before.commit;
        before.leader.take_if(|_| self.dice.per_mille(500));
        let (batches, readers) = host.crash(0);
        self.stopped(at, batches, readers)?;
        let host = &mut self.seats[at].host;
        host.restart(JournalOptions::tiny());
        if let Some(replica) = host.replica_mut()
            && self.sabotage != Some(Sabotage::RebuiltForgets)
        {
            replica.resume(&before);
        }
        self.tell_live_nodes(at)?;
        Ok(self.notice_fault(at)?)
    }

    fn read_for(&mut self, at: usize, ticks: u64) -> Result<(), Failure> {
        for _ in 0..ticks {
            self.read(at)?;
            self.pass()?;
        }
        Ok(())
    }

    /// One tick passes.
    pub fn pass(&mut self) -> Result<(), Failure> {
        self.history.counts.ticks += 1;
        Ok(self.advance()?)
    }

    fn transfer_leadership(&mut self, from: usize, to: usize) -> Result<(), Failure> {
        let (to_node, to) = (self.seats[to].host.node(), self.seats[to].host.id());
        let host = &mut self.seats[from].host;
        let sender = host.id();
        let Some(replica) = host.replica_mut() else { return Ok(()) };
        if self.sabotage == Some(Sabotage::TransferUntold) {
            let order = RaftMessage::new(RaftKind::TimeoutNow, replica.status().term);
            let body = Body::Raft(order);
            let envelope = Envelope { group: GROUP, from: sender, to, to_node, body };
            return Ok(self.send(from, vec![envelope])?);
        }
        replica.transfer_leader(to_node);
        Ok(self.take(from)?)
    }

    fn part(&mut self, at: usize, others: &[usize]) {
        let node = self.seats[at].host.node();
        for other in others {
            let other = self.seats[*other].host.node();
            self.network.cut(node, other);
            self.network.cut(other, node);
        }
    }

    /// It hears no more of its leader than that the node is there, or not even that.
    fn lose_follower(&mut self, leader: usize, follower: usize) {
        if self.dice.per_mille(500) {
            return self.part(leader, &[follower]);
        }
        let node = |at: usize| self.seats[at].host.node();
        self.network.mute(node(leader), node(follower));
    }

    /// It takes proposals if it leads, and campaigns if it does not.
    fn usurper_goes_on(&mut self, at: usize) -> Result<(), Failure> {
        let Some(replica) = self.seats[at].host.replica() else { return Ok(()) };
        match replica.role() {
            Role::Leader => {
                self.history.counts.usurped += 1;
                Ok(self.propose(at)?)
            }
            Role::Candidate => Ok(()),
            _ => Ok(self.command(at)?),
        }
    }
}
