//! Goal: a replica whose log went back in time, or another way, does not serve on in silence.
//!
//! Method: three hosts, of which some lose their disks and are let in under their old ids. In the end every replica in
//! service must have applied what the leader has. Each guard is also broken on purpose, and must be missed then.

use std::time::Duration;

use bytes::Bytes;
use polyraft_core::cluster::fence::ReplicaFence;
use polyraft_core::entry::Configuration;
use polyraft_core::ids::{LogIndex, NodeId, Term};
use polyraft_core::raft::compaction::Retention;
use polyraft_core::raft::output::StepError;
use polyraft_core::raft::replica::ReplicaConfig;
use polyraft_core::status::Role;
use polyraft_core::wire::message::{Body, Envelope, RaftKind};
use polyraft_storage::journal::JournalOptions;
use polyraft_tests::sim::host::{GROUP, Host, encode_commands, member};

/// Enough for an election, and for a leader to repeat itself.
const TICKS: u32 = 100;

/// A guard that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sabotage {
    /// A follower commits up to the end of its log when a heartbeat commits beyond it.
    CommitClamped,
    /// A follower does not compare an append with the entries that it has committed.
    CommittedUnchecked,
}

struct Group {
    hosts: Vec<Host>,
    sabotage: Option<Sabotage>,
}

fn members() -> Configuration {
    Configuration::initial((1..=3).map(NodeId::new).map(member).collect())
}

impl Group {
    /// Three replicas that have applied the command "first".
    fn new(seed: u64, sabotage: Option<Sabotage>) -> Self {
        let config = |node: u64| ReplicaConfig {
            group: GROUP,
            election_ticks: 10,
            heartbeat_ticks: 2,
            seed: seed * 3 + node,
            tail_bytes_max: 1 << 20,
            apply_in_flight_bytes_max: 1 << 20,
            apply_backlog_bytes_max: 1 << 20,
            append_in_flight_bytes_max: 1 << 20,
            retention: Retention { keep_entries: 1_000, keep_bytes: 1 << 20, step_entries: 1_000 },
            read_lease: Duration::ZERO,
            stands_first: false,
        };
        let host = |n| Host::create(NodeId::new(n), config(n), members(), JournalOptions::tiny());
        let mut group = Self { hosts: (1..=3).map(host).collect(), sabotage };
        group.write("first");
        group
    }

    fn leader(&self) -> usize {
        let leads = |host: &Host| host.replica().is_some_and(|it| it.role() == Role::Leader);
        self.hosts.iter().position(leads).expect("a majority runs")
    }

    fn term(&self) -> Term {
        self.hosts[self.leader()].replica().expect("it leads").status().term
    }

    fn write(&mut self, command: &'static str) {
        self.run();
        let (at, batch) = (self.leader(), encode_commands(&[Bytes::from(command)]));
        self.hosts[at].propose(batch, 0).expect("it leads");
        self.run();
    }

    fn wipe(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.crash(0);
        host.wipe(host.id(), members(), JournalOptions::tiny());
    }

    fn run(&mut self) {
        for at in (0..TICKS).flat_map(|_| 0..3) {
            let host = &mut self.hosts[at];
            let Some(replica) = host.replica_mut() else { continue };
            replica.on_tick();
            host.persist(usize::MAX);
            host.apply(usize::MAX);
            host.announce();
            let from = host.node();
            host.take().send.into_iter().for_each(|envelope| self.deliver(from, envelope));
        }
    }

    fn deliver(&mut self, from: NodeId, mut envelope: Envelope) {
        let host = &mut self.hosts[envelope.to_node.get() as usize - 1];
        let Some(own) = host.replica().map(|replica| replica.status()) else { return };
        if let Body::Raft(message) = &mut envelope.body {
            let anchor = host.log().iter().find(|entry| entry.index == message.index);
            let fits = anchor.is_some_and(|entry| entry.term == message.log_term);
            match (self.sabotage, message.kind) {
                (Some(Sabotage::CommitClamped), RaftKind::Heartbeat) => {
                    message.commit = message.commit.min(own.last);
                }
                // Without a term to compare, it answers with its commit index.
                (Some(Sabotage::CommittedUnchecked), RaftKind::Append)
                    if message.index <= own.commit && message.index > LogIndex::ZERO && !fits =>
                {
                    (message.index, message.log_term) = (LogIndex::ZERO, Term::new(0));
                    message.entries.clear();
                }
                _ => {}
            }
        }
        let replica = host.replica_mut().expect("it runs");
        if let Err(StepError::Stale(fence)) = replica.on_message(from, envelope) {
            host.take_out_of_service(fence.to_string());
        }
    }

    /// Why the replicas that are out of service are; `None` if one in service differs from the leader.
    fn faults(&self) -> Option<Vec<String>> {
        let leader = &self.hosts[self.leader()];
        let mut serving = self.hosts.iter().filter(|host| host.replica().is_some());
        let faults = self.hosts.iter().filter_map(|host| Some(host.fault()?.to_owned()));
        serving.all(|host| host.applied() == leader.applied()).then(|| faults.collect())
    }
}

/// A follower loses what it has acknowledged, under a leader that stays.
fn lose(seed: u64, sabotage: Option<Sabotage>) -> Group {
    let mut group = Group::new(seed, sabotage);
    group.wipe((group.leader() + 1) % 3);
    group.write("second");
    group
}

/// Two replicas begin anew, in a later term than the third one has committed in.
fn diverge(seed: u64, sabotage: Option<Sabotage>) -> Group {
    let mut group = Group::new(seed, sabotage);
    let term = group.term();
    // A durable state shows what was committed.
    group.hosts[2].freeze();
    group.hosts[2].flush();
    group.hosts[2].crash(0);
    (0..2).for_each(|at| group.wipe(at));
    group.run();
    while group.term() <= term {
        let at = group.leader();
        group.hosts[at].crash(0);
        group.hosts[at].restart(JournalOptions::tiny());
        group.run();
    }
    group.write("other");
    group.hosts[2].restart(JournalOptions::tiny());
    group.write("second");
    group
}

#[test]
fn a_replica_that_lacks_what_it_acknowledged_leaves_service() {
    for seed in 1..=10 {
        assert_eq!(lose(seed, None).faults(), Some(vec![ReplicaFence::Lost.to_string()]));
        assert_eq!(lose(seed, Some(Sabotage::CommitClamped)).faults(), None, "seed {seed}");
    }
}

#[test]
fn a_replica_that_has_committed_other_entries_leaves_service() {
    for seed in 1..=10 {
        assert_eq!(diverge(seed, None).faults(), Some(vec![ReplicaFence::Diverged.to_string()]));
        assert_eq!(diverge(seed, Some(Sabotage::CommittedUnchecked)).faults(), None, "seed {seed}");
    }
}
