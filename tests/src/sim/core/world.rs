//! A cluster and its clients, tick by tick.
//!
//! ```text
//! storm:  misfortune → clients → [arrivals → every host: tick, cut, persist, apply, flush] → check
//! calm:   the same without misfortune, until everything has come to an end (`calm`)
//! ```
//!
//! What goes wrong is in `misfortune`, who proposes and reads in `clients`, who replaces what cannot
//! be restarted in `operator`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use polyraft_core::cluster::peer_data::DataMark;
use polyraft_core::entry::Configuration;
use polyraft_core::ids::{LogIndex, NodeId};
use polyraft_core::proposals::batch_config::BatchConfig;
use polyraft_core::proposals::pending::Undecided;
use polyraft_core::raft::read_lease::read_lease;
use polyraft_core::raft::replica::ReplicaConfig;
use polyraft_core::status::{GroupEvent, Role};
use polyraft_core::time::Moment;
use polyraft_core::wire::message::Envelope;
use polyraft_storage::journal::JournalOptions;

use super::clock::{Clock, TICK};
use super::counts::Counts;
use super::frontend::{self, Frontend};
use super::habits::{Habits, keeps_logs, replica_config};
use super::heartbeats::Heartbeats;
use super::history::History;
use super::network::{Network, Parcel, Weather};
use super::{Dice, Failure};
use crate::sim::host::{Host, Sabotage, Taken, member};
use crate::sim::invariants::Violation;
use crate::sim::invariants::acknowledged_once::Answer;

/// Ticks with faults.
const STORM_TICKS: u64 = 400;

/// One host with what surrounds it.
pub(super) struct Seat {
    pub host: Host,
    pub frontend: Frontend,
    pub clock: Clock,
    /// The disk is stalled before this tick.
    pub stalled_until: u64,
    /// When the log was written last, or had nothing to write.
    pub wrote: u64,
    /// The disk is full before this tick.
    pub full_until: u64,
    /// What it shows of its data to its peers.
    pub mark: DataMark,
    /// What it tells its peers for all groups together.
    pub heartbeats: Heartbeats,
    /// Replicas that this node has hosted.
    pub replicas: u64,
    /// What its replica knew to be committed before it was last rebuilt.
    pub commit_before: LogIndex,
    /// Ticks that a broken shell has kept from its replica.
    ticks_untold: u64,
}

impl Seat {
    fn new(
        host: Host,
        mark: DataMark,
        heartbeats: Heartbeats,
        frontend: Frontend,
        clock: Clock,
    ) -> Self {
        Self {
            host,
            frontend,
            clock,
            mark,
            heartbeats,
            stalled_until: 0,
            wrote: 0,
            full_until: 0,
            replicas: 1,
            commit_before: LogIndex::ZERO,
            ticks_untold: 0,
        }
    }

    /// Whether its replica needs ticks. A learner that is not quiesced may need none either.
    pub fn is_awake(&mut self) -> bool {
        self.host.replica_mut().is_some_and(|replica| replica.due() < u64::MAX)
    }
}

pub(super) struct World {
    pub dice: Dice,
    pub seats: Vec<Seat>,
    pub initial: Configuration,
    pub network: Network,
    pub weather: Weather,
    pub habits: Habits,
    pub batching: BatchConfig,
    pub keeps_logs: bool,
    /// Whether leaders hold leases. Then no clock is more than 10 % wrong.
    pub has_leases: bool,
    /// Ticks after which a follower campaigns at the earliest.
    pub election_ticks: u32,
    pub history: History,
    pub sabotage: Option<Sabotage>,
    pub next_proposal: u64,
    pub next_batch: u64,
    pub next_read: u64,
    /// Hosts whose disks were damaged or wiped, and that were not replaced since.
    pub lost: BTreeSet<usize>,
    /// What each node knows of the data of each other.
    pub known: BTreeMap<(NodeId, NodeId), DataMark>,
    /// No applier gets a turn.
    pub appliers_are_stalled: bool,
}

impl World {
    pub fn new(seed: u64, sabotage: Option<Sabotage>, trace: bool) -> Self {
        let mut dice = Dice::new(seed);
        let count = dice.pick(&[1, 3, 3, 3, 4, 5]);
        let nodes: Vec<_> = (1..=count).map(NodeId::new).collect();
        // Leases need clocks that run equally fast; without them, clocks may do as they like.
        let is_of_leases = sabotage.is_some_and(Sabotage::is_of_leases);
        let has_leases = dice.per_mille(500) || is_of_leases;
        let rates = if has_leases { [910, 1_000, 1_090] } else { [500, 1_000, 2_000] };
        // A lease is of use if it outlasts a few messages.
        let election_ticks = if is_of_leases { 30 } else { dice.pick(&[10, 10, 30]) };
        let read_lease = match has_leases {
            true if sabotage == Some(Sabotage::LeaseTooLong) => {
                3 * read_lease(TICK, election_ticks)
            }
            true => read_lease(TICK, election_ticks),
            false => Duration::ZERO,
        };
        let config = replica_config(&mut dice, election_ticks, read_lease);
        let keeps_logs = keeps_logs(&config);
        let initial = Configuration::initial(nodes.iter().copied().map(member).collect());
        let weather = Weather::roll(&mut dice);
        let habits = Habits::roll(&mut dice, keeps_logs);
        let batching = frontend::config(dice.per_mille(800), dice.pick(&[0, 1, 4]));
        let seats = nodes.into_iter().map(|node| {
            let stands_first = config.stands_first && node.get() == 1;
            let config = ReplicaConfig { seed: dice.number(), stands_first, ..config.clone() };
            let mut host = Host::create(node, config, initial.clone(), JournalOptions::tiny());
            host.guard_log_if(!seed.is_multiple_of(4));
            if let Some(sabotage) = sabotage {
                host.sabotage(sabotage);
            }
            let mark = DataMark { data: dice.number(), incarnation: 1, boot: dice.number() };
            let heartbeats = Heartbeats::new(node, &mark, count, (election_ticks, Moment::START));
            Seat::new(
                host,
                mark,
                heartbeats,
                Frontend::new(batching),
                Clock::new(dice.pick(&rates)),
            )
        });
        let seats: Vec<_> = seats.collect();
        let known = seats.iter().flat_map(|one: &Seat| {
            let of = |other: &Seat| ((one.host.node(), other.host.node()), other.mark);
            seats.iter().map(of).collect::<Vec<_>>()
        });
        let known = known.collect();
        Self {
            dice,
            seats,
            initial,
            network: Network::default(),
            weather,
            habits,
            batching,
            keeps_logs,
            has_leases,
            election_ticks,
            history: History::new(trace),
            sabotage,
            next_proposal: 0,
            next_batch: 0,
            next_read: 0,
            lost: BTreeSet::new(),
            known,
            appliers_are_stalled: false,
        }
    }

    pub fn hash(&self) -> u64 {
        self.history.hash()
    }

    pub fn counts(&self) -> Counts {
        self.history.counts()
    }

    /// A storm, then calm weather in which everything must come to an end.
    pub fn run(&mut self) -> Result<(), Failure> {
        for _ in 0..STORM_TICKS {
            self.history.counts.ticks += 1;
            self.misfortune()?;
            self.clients()?;
            self.advance()?;
        }
        self.calm()
    }

    pub fn now(&self) -> u64 {
        self.history.counts.ticks
    }

    /// One tick of every host and everything that arrives in it.
    pub fn advance(&mut self) -> Result<(), Violation> {
        let now = self.now();
        while let Some((from, parcel)) = self.network.arrival(now) {
            let to = parcel.to();
            let at = to.get() as usize - 1;
            if self.seats[at].clock.paused_until > now {
                self.network.launch(self.seats[at].clock.paused_until, from, parcel);
                continue;
            }
            if !self.admits(to, from) || !self.admits(from, to) {
                self.history.counts.refused_wiped += 1;
                continue;
            }
            let envelope = match parcel {
                Parcel::Envelope(envelope) => envelope,
                Parcel::Heartbeat(_, frame) => {
                    if self.runs(at) {
                        self.heartbeat_arrived(at, from, &frame)?;
                    }
                    continue;
                }
            };
            if self.seats[at].host.replica().is_none() {
                continue;
            }
            self.deliver(at, from, envelope)?;
            if self.dice.per_mille(self.habits.take) {
                self.take(at)?;
            }
        }
        for at in 0..self.seats.len() {
            self.seats[at].clock.advance();
            self.live(at)?;
        }
        Ok(())
    }

    /// Whether `node` takes what `peer` shows for the data that it knows: production's own rule.
    fn admits(&mut self, node: NodeId, peer: NodeId) -> bool {
        let shown = self.seats[peer.get() as usize - 1].mark;
        let known = self.known.entry((node, peer)).or_insert(shown);
        let is_admitted = shown.follows(*known).is_ok();
        if is_admitted {
            *known = shown;
        }
        is_admitted
    }

    /// What a host's own clock, disk and applier do in a tick, each if it gets to it.
    fn live(&mut self, at: usize) -> Result<(), Violation> {
        let is_paused = self.seats[at].clock.paused_until > self.now();
        if is_paused || !self.runs(at) {
            return Ok(());
        }
        self.tell_time(at);
        self.send_heartbeats(at)?;
        if self.seats[at].host.replica().is_none() {
            return Ok(());
        }
        self.tick(at);
        if self.dice.per_mille(self.habits.take) {
            self.take(at)?;
        }
        self.serve(at)?;
        self.use_disks(at);
        if self.dice.per_mille(self.habits.take) {
            self.take(at)?;
        }
        if self.dice.per_mille(self.habits.apply) && !self.appliers_are_stalled {
            let count = 1 + self.dice.below(6) as usize;
            self.apply(at, count)?;
        }
        self.tempt_if_leader_dropped(at)?;
        self.take(at)?;
        self.check_stickiness(at)?;
        self.check_lease(at)?;
        self.check_quiescence(at)?;
        self.history.check_host(&mut self.seats[at].host)?;
        self.notice_fault(at)
    }

    /// Whether the node's process runs, be its replica out of service.
    fn runs(&self, at: usize) -> bool {
        self.seats[at].host.replica().is_some() || self.seats[at].host.fault().is_some()
    }

    /// A replica needs the time with all that it is fed.
    pub fn tell_time(&mut self, at: usize) {
        let Seat { host, clock, .. } = &mut self.seats[at];
        let Some(replica) = host.replica_mut() else { return };
        let ticks = u32::try_from(replica.ticks()).expect("a short run");
        replica.set_now(match self.sabotage {
            Some(Sabotage::LeaseInTicks) => Moment::new(TICK * ticks),
            _ => clock.now(),
        });
    }

    fn tick(&mut self, at: usize) {
        let quiesces_early = self.quiesces_early(at);
        let Seat { host, clock, ticks_untold, .. } = &mut self.seats[at];
        let waits_for_applier =
            self.sabotage == Some(Sabotage::HeartbeatsBehindApply) && host.committed_waiting() > 0;
        let replica = host.replica_mut().expect("it runs");
        let leads = replica.role() == Role::Leader;
        if self.sabotage == Some(Sabotage::QuiescenceCountsAsSilence)
            && leads
            && replica.is_quiesced()
        {
            *ticks_untold += u64::from(clock.tick());
        } else if clock.tick() && !(waits_for_applier && leads) {
            // Ticks that change nothing are left out, as the runtime does.
            let tick = replica.ticks() + 1 + std::mem::take(ticks_untold);
            if replica.due() <= tick && !quiesces_early {
                replica.on_tick_at(tick);
            } else {
                replica.set_tick(tick);
            }
        }
    }

    /// What the log writer, the state flusher and a worker do.
    fn use_disks(&mut self, at: usize) {
        let now = self.now();
        if self.seats[at].host.appends_waiting() == 0 {
            self.seats[at].wrote = now;
        }
        if self.seats[at].stalled_until > now {
            return;
        }
        let Self { dice, habits, history, .. } = self;
        let Seat { host, wrote, .. } = &mut self.seats[at];
        let (node, was_failed) = (host.node(), host.is_failed());
        if dice.per_mille(habits.persist) {
            let persisted = host.persist(1 + dice.below(4) as usize);
            history.counts.persisted += persisted.len();
            if let Some(last) = persisted.last() {
                *wrote = now;
                history.note(format_args!("n{node} persisted {}", last.number));
            }
        }
        if dice.per_mille(habits.flush) {
            host.freeze();
        }
        if dice.per_mille(habits.flush) {
            host.flush();
        }
        if dice.per_mille(habits.persist)
            && let Some((from, to)) = host.fetch()
        {
            history.note(format_args!("n{node} fetched [{from}, {to})"));
            history.counts.fetches += 1;
        }
        if dice.per_mille(100) {
            host.collect_garbage();
        }
        if host.is_failed() && !was_failed {
            history.note(format_args!("n{node} has a disk that failed: it acknowledges nothing"));
            history.counts.disks_failed += 1;
        }
    }

    pub fn take(&mut self, at: usize) -> Result<(), Violation> {
        if self.dice.per_mille(self.habits.announce) {
            self.seats[at].host.announce();
        }
        let taken = self.seats[at].host.take();
        let Taken { appends, send, undecided, reads, reads_failed, events } = taken;
        let node = self.seats[at].host.node();
        for event in &events {
            self.raised(at, event)?;
        }
        for append in appends {
            let last = append.append.entries.last().map(|entry| (entry.index, entry.term));
            self.history.note(format_args!("n{node} append {} {last:?}", append.number));
        }
        for (batch, how) in undecided {
            self.history.note(format_args!("n{node} batch {batch} {how:?}"));
            let answer = match how {
                Undecided::Superseded => Answer::Never,
                Undecided::Unknown => Answer::Unknown,
            };
            self.decided(at, batch, answer)?;
        }
        for (tag, index) in reads {
            self.history.note(format_args!("n{node} read {tag} at {index}"));
            self.history.reads.confirmed(tag, index)?;
        }
        for tag in reads_failed {
            self.history.reads.ended(tag)?;
        }
        self.send(at, send)
    }

    fn raised(&mut self, at: usize, event: &GroupEvent) -> Result<(), Violation> {
        let Seat { host, frontend, .. } = &mut self.seats[at];
        self.history.note(format_args!("n{} {event:?}", host.node()));
        match event {
            GroupEvent::BecameLeader { term } => {
                self.history.elections.elected(host.id(), *term)?;
            }
            GroupEvent::BecameFollower { .. } if self.sabotage == Some(Sabotage::QueueDropped) => {
                frontend.lose_queue();
            }
            GroupEvent::ConfChanged { configuration } => {
                self.history.configured(host, configuration)?;
            }
            _ => {}
        }
        Ok(())
    }

    pub fn send(&mut self, at: usize, envelopes: Vec<Envelope>) -> Result<(), Violation> {
        let (node, now) = (self.seats[at].host.node(), self.now());
        for envelope in envelopes {
            self.history.votes.sent(&envelope)?;
            self.history.note_sent(node, &envelope);
            let to = envelope.to_node;
            let parcel = Parcel::Envelope(envelope);
            let is_sent = self.network.send(&mut self.dice, self.weather, now, node, parcel);
            if !is_sent && self.dice.per_mille(500) {
                let replica = self.seats[at].host.replica_mut().expect("it sends");
                replica.on_unreachable(to);
            }
        }
        Ok(())
    }

    fn apply(&mut self, at: usize, count: usize) -> Result<(), Violation> {
        let before = self.seats[at].host.applied().len();
        let node = self.seats[at].host.node();
        let applied = self.seats[at].host.apply(count);
        for (offset, applied) in applied.into_iter().enumerate() {
            let position = before + offset + 1;
            let index = applied.entry.index;
            self.history.applied.applied(position, &applied.entry)?;
            self.history.states.reached(node, index, applied.state)?;
            self.history.note(format_args!("n{node} applied {index}: {:016x}", applied.state));
            if let Some(batch) = applied.waiter {
                self.history.note(format_args!("n{node} batch {batch} applied at {index}"));
                self.decided(at, batch, Answer::Applied(index))?;
            }
        }
        Ok(())
    }

    /// A replica that found damage is out of service; its clients hear of it.
    pub fn notice_fault(&mut self, at: usize) -> Result<(), Violation> {
        let Some(why) = self.seats[at].host.fault() else { return Ok(()) };
        let node = self.seats[at].host.node();
        self.history.note(format_args!("n{node} is out of service: {why}"));
        self.history.counts.faulted += 1;
        self.take(at)?;
        self.stopped(at, Vec::new(), Vec::new())
    }

    /// The seats of replicas that take part: they run, and their peers know them.
    pub fn in_service(&self) -> impl Iterator<Item = &Seat> {
        let takes_part =
            |at: &usize| self.seats[*at].host.replica().is_some() && !self.is_refused(*at);
        (0..self.seats.len()).filter(move |at| takes_part(at)).map(|at| &self.seats[at])
    }

    /// The leader of the latest term, if any runs.
    pub fn leader(&self) -> Option<usize> {
        let leaders = self.seats.iter().enumerate().filter_map(|(at, seat)| {
            let replica = seat.host.replica()?;
            (replica.role() == Role::Leader).then(|| (replica.status().term, at))
        });
        leaders.max().map(|(_, at)| at)
    }

    /// The highest index that was acknowledged to any client.
    pub fn acknowledged(&mut self, index: LogIndex) {
        self.history.acknowledged = self.history.acknowledged.max(index);
    }
}
