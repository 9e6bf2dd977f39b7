//! Quiet: nothing happens any more. All replicas quiesce, and still notice that the leader is gone.

use polyraft_core::status::{GroupStatus, Role};

use super::Failure;
use super::world::{Seat, World};
use crate::sim::host::Sabotage;
use crate::sim::invariants::Violation;

/// Election timeouts until all replicas quiesce: one that missed the last heartbeat campaigns first.
const QUIESCE_TIMEOUTS: u64 = 6;
/// Election timeouts until there is another leader: one, a turn for each voter, and some that are lost.
const FAILOVER_TIMEOUTS: u64 = 10;

impl World {
    /// Nobody proposes or reads. Where a replica is out of service its leader stays awake.
    pub fn quiet(&mut self) -> Result<(), Failure> {
        if self.in_service().count() < self.seats.len() {
            return Ok(());
        }
        self.quiesce()?;
        match self.dice.per_mille(300) {
            true => self.wake_leader(),
            false => self.lose_leader(),
        }
    }

    /// However long a leader was quiesced, it stays when the next proposal comes.
    fn wake_leader(&mut self) -> Result<(), Failure> {
        let Some((at, term)) = self.leadership() else { return Ok(()) };
        (0..2 * self.election_ticks).try_for_each(|_| self.pass())?;
        self.propose(at)?;
        (0..self.election_ticks).try_for_each(|_| self.pass())?;
        Ok(self.check_steady(Some((at, term)), "after quiescence")?)
    }

    fn quiesce(&mut self) -> Result<(), Failure> {
        let (mut awake, ticks) = (0, QUIESCE_TIMEOUTS * u64::from(self.election_ticks));
        for _ in 0..ticks {
            self.history.counts.ticks += 1;
            self.advance()?;
            awake = self.seats.iter_mut().map(|seat| usize::from(seat.is_awake())).sum();
            if awake == 0 {
                break;
            }
        }
        if awake > 0 {
            let what = format!("{awake} replicas awake although nothing happens");
            return Err(Failure::Stuck { what, ticks });
        }
        Ok(())
    }

    /// Whether a leader gets no ticks although it needs them.
    pub fn quiesces_early(&self, at: usize) -> bool {
        let leads =
            |status: GroupStatus| status.role == Role::Leader && status.commit == status.last;
        self.sabotage == Some(Sabotage::QuiescesEarly)
            && self.seats[at].host.replica().is_some_and(|replica| leads(replica.status()))
    }

    /// A quiesced leader has told every member that it counts on that all its entries are committed.
    pub fn check_quiescence(&self, at: usize) -> Result<(), Violation> {
        let Some(replica) = self.seats[at].host.replica() else { return Ok(()) };
        let is_quiesced =
            replica.role() == Role::Leader && replica.is_quiesced() || self.quiesces_early(at);
        if !is_quiesced {
            return Ok(());
        }
        let leader = replica.status();
        for other in (0..self.seats.len()).filter(|other| *other != at && !self.is_refused(*other))
        {
            let Seat { host, mark, commit_before, .. } = &self.seats[other];
            let epoch = self.seats[at].heartbeats.live.supporting.get(&host.node());
            let is_counted = epoch.is_some_and(|epoch| epoch.life == mark.incarnation);
            let is_member = leader.configuration.node_of(host.id()).is_some();
            let Some(replica) = host.replica().filter(|_| is_counted && is_member) else {
                continue;
            };
            let commit = replica.status().commit.max(*commit_before);
            if commit < leader.last {
                let what = format!(
                    "n{} is quiesced at {}, n{} at {commit}",
                    at + 1,
                    leader.last,
                    other + 1
                );
                return Err(Violation::new("quiescence", what));
            }
        }
        Ok(())
    }

    /// A quiesced leader ends, with its process or alone. If the others are a quorum, one of them leads soon.
    fn lose_leader(&mut self) -> Result<(), Failure> {
        let Some(at) = self.leader() else { return Ok(()) };
        let status = self.seats[at].host.replica().expect("it leads").status();
        if status.configuration.voters.len() < 3 {
            return Ok(());
        }
        if self.dice.per_mille(500) {
            self.crash(at)?;
        } else {
            self.seats[at].host.take_out_of_service("its state machine failed".into());
            self.notice_fault(at)?;
        }
        let ticks = FAILOVER_TIMEOUTS * u64::from(self.election_ticks);
        for _ in 0..ticks {
            self.history.counts.ticks += 1;
            self.advance()?;
            let leads = |seat: &Seat| {
                seat.host.replica().is_some_and(|replica| replica.role() == Role::Leader)
            };
            if self.in_service().any(leads) {
                return Ok(self.restart_if_needed(at)?);
            }
        }
        let what = format!("nobody leads after n{}, the quiesced leader, has ended", at + 1);
        Err(Failure::Stuck { what, ticks })
    }
}
