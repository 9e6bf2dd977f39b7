//! Goal: every node serves every group of the cluster, also those that it has no replica of, and also while these
//! move.
//! Method: whole nodes in virtual time; callers on all of them, who try again once. The network's frames are read to
//! count how far a call goes.

mod embedding;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use polyraft::limits::{BATCH_COMMANDS_MAX, COMMAND_BYTES_MAX, STATE_KEY_BYTES_MAX};
use polyraft::{
    ApplyContext, ApplyError, GroupId, NodeId, ReadError, Response, State, StateMachine,
};
use polyraft_actors::runtime::stall::Stall;
use polyraft_core::error::ProposeError;
use polyraft_core::ports::Lane;
use polyraft_core::wire;
use polyraft_core::wire::message::Body;
use polyraft_tests::harness::ledger::{Outcomes, command, counts};
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryNode, MemoryOptions, Threads, simulate, wait_until,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const FIRST: GroupId = GroupId::new(1);
const NAME: &str = "elsewhere";
const NODES: u64 = 5;
const DEADLINE: Duration = Duration::from_secs(5);
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Of the options' ticks: 20 ms, 50 to 99 of them.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

fn on(nodes: &[u64]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId::new).collect()
}

/// Five nodes, and a group on some of them that all know.
async fn start(options: MemoryOptions, nodes: &[u64]) -> (MemoryCluster, GroupId) {
    let cluster = MemoryCluster::start(NODES, options);
    cluster.create_group(FIRST).await;
    cluster.leader(FIRST, WAIT_MAX).await;
    let group = cluster.node(1).api.add_group(NAME, on(nodes)).await.expect("a new name");
    let is_known = || (1..=NODES).all(|node| cluster.node(node).api.group(NAME).is_some());
    wait_until("the group to be known everywhere", WAIT_MAX, is_known).await;
    (cluster, group)
}

async fn write(node: &MemoryNode, number: u64) -> Result<(), String> {
    let group = node.api.group(NAME).ok_or("it is not known")?;
    group.propose(command(number)).await.map(drop).map_err(|error| error.to_string())
}

async fn read(node: &MemoryNode, is_stale: bool) -> Result<Bytes, String> {
    let group = node.api.group(NAME).ok_or("it is not known")?;
    let answer = if is_stale { group.read_stale("").await } else { group.read("").await };
    answer.map_err(|error| error.to_string())
}

/// Requests between nodes so far.
fn count_requests(options: &mut MemoryOptions) -> Arc<AtomicUsize> {
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = requests.clone();
    options.observe = Arc::new(move |_, to, lane, frame| {
        if lane == Lane::Request
            && let Ok(envelopes) = wire::decode_frame(frame.clone(), to)
        {
            let is_request = |body: &Body| matches!(body, Body::Forward(_) | Body::Query(_));
            let asked = envelopes.iter().filter(|envelope| is_request(&envelope.body)).count();
            counted.fetch_add(asked, Ordering::Relaxed);
        }
    });
    requests
}

#[test]
fn a_call_goes_to_the_leader_and_no_further() {
    simulate(async {
        let mut options = MemoryOptions::new(Threads::One, 7);
        let requests = count_requests(&mut options);
        let (cluster, group) = start(options, &[2, 3, 4]).await;
        for node in [1, 5] {
            let node = cluster.node(node);
            assert!(node.status(group).is_none(), "it has no replica");
            write(node, 100 + node.id.get()).await.expect("it is served");
            let before = requests.load(Ordering::Relaxed);
            for number in 1..=10 {
                write(node, node.id.get() * 1_000 + number).await.expect("it is served");
                let latest = read(node, false).await.expect("it is served");
                let known = read(node, true).await.expect("it is served");
                assert_eq!(known, latest, "what was acknowledged here is seen here");
            }
            assert_eq!(requests.load(Ordering::Relaxed) - before, 30, "one request for each call");
        }
        let state = read(cluster.node(1), false).await.expect("it is served");
        assert_eq!(counts(&state).len(), 22);
        cluster.stop().await;
    });
}

/// Calls share timers. Each one ends at its own deadline all the same, even if no actor looks at it.
#[test]
fn calls_to_a_group_that_stands_still_end_at_their_own_deadlines() {
    simulate(async {
        let (cluster, group) = start(MemoryOptions::new(Threads::One, 5), &[2]).await;
        let node = cluster.node(2);
        write(node, 1).await.expect("it is served");
        let (stall, _stalled, ..) = Stall::new(WAIT_MAX);
        let addrs = node.cell(group).addrs().expect("it runs");
        addrs.batcher.try_send(stall).expect("there is room");
        let call = |number: u64| {
            let group = node.api.group(NAME).expect("it is known");
            let deadline = Duration::from_millis(100 + number * 7 % 40 * 100);
            async move {
                let began = Instant::now();
                let outcome = group.with_deadline(deadline).propose(command(number)).await;
                assert_eq!(outcome, Err(ProposeError::TimedOut { group: group.id(), deadline }));
                let late = began.elapsed().checked_sub(deadline).expect("it is not early");
                assert!(late < Duration::from_millis(60), "{late:?} after {deadline:?}");
            }
        };
        (2..42).map(call).collect::<JoinSet<_>>().join_all().await;
        cluster.stop().await;
    });
}

/// More of them than a batcher's inbox takes from callers.
#[test]
fn forwards_that_find_their_link_down_all_go_back_in_line() {
    const BURST: u64 = 3_000;
    simulate(async {
        let (mut cluster, group) = start(MemoryOptions::new(Threads::One, 5), &[2, 3, 4]).await;
        let leader = cluster.leader(group, WAIT_MAX).await;
        let follower = if leader == 2 { 3 } else { 2 };
        write(cluster.node(follower), 0).await.expect("it is served");
        let link = (NodeId::new(leader), NodeId::new(follower));
        cluster.network.disconnect(link.0, link.1);
        let mut calls = JoinSet::new();
        for number in 1..=2 * BURST {
            if number % BURST == 1 {
                sleep(Duration::from_millis(5)).await;
            }
            let group = cluster.node(follower).api.group(NAME).expect("it is known");
            calls.spawn(async move { group.propose(command(number)).await });
        }
        sleep(Duration::from_millis(50)).await;
        cluster.reconnect(link.0, link.1);
        let errors: Vec<_> = calls.join_all().await.into_iter().filter_map(Result::err).collect();
        assert!(errors.is_empty(), "{} failed: {}", errors.len(), errors[0]);
        cluster.stop().await;
    });
}

/// Drops the next frame with a body that `is_lost`, each time the flag is set.
fn lose_once(options: &mut MemoryOptions, is_lost: fn(&Body) -> bool) -> Arc<AtomicBool> {
    let is_armed = Arc::new(AtomicBool::new(false));
    let armed = is_armed.clone();
    options.rewrite = Arc::new(move |_, to, frame: Bytes| {
        let envelopes = wire::decode_frame(frame.clone(), to).unwrap_or_default();
        let has_it = envelopes.iter().any(|envelope| is_lost(&envelope.body));
        (!(has_it && armed.swap(false, Ordering::Relaxed))).then_some(frame)
    });
    is_armed
}

/// Through a follower, and through a node without a replica. A new leader gets the call long before a copy is due.
#[test]
fn a_proposal_is_applied_once_although_a_live_link_drops_it_or_its_answer() {
    let losses: [fn(&Body) -> bool; 2] =
        [|it| matches!(it, Body::Forward(_)), |it| matches!(it, Body::ForwardReply(_))];
    for (is_lost, moves) in losses.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        simulate(async {
            let mut options = MemoryOptions::new(Threads::One, 5);
            let is_armed = lose_once(&mut options, is_lost);
            let (cluster, group) = start(options, &[2, 3, 4]).await;
            sleep(DEADLINE).await;
            for node in [cluster.node(1), cluster.node(2)] {
                node.api.move_leader(group, NodeId::new(3)).await.expect("it is in sync");
                sleep(ELECTION_TIMEOUT).await;
                let handle = node.api.group(NAME).expect("it is known").with_deadline(WAIT_MAX);
                let began = Instant::now();
                is_armed.store(true, Ordering::Relaxed);
                let (outcome, ()) = tokio::join!(handle.propose(command(node.id.get())), async {
                    sleep(Duration::from_millis(200)).await;
                    assert!(!is_armed.load(Ordering::Relaxed), "nothing was lost");
                    assert!(!moves || cluster.node(3).group(group).transfer_leader(NodeId::new(4)));
                });
                outcome.expect("it is repeated");
                assert_eq!(began.elapsed() < DEADLINE, moves, "{:?}", began.elapsed());
            }
            let state = read(cluster.node(1), false).await.expect("it is served");
            assert_eq!(counts(&state), [(1, 1), (2, 1)]);
            cluster.stop().await;
        });
    }
}

/// An answer of several parts.
#[test]
fn long_answers_arrive_whole() {
    simulate(async {
        let (cluster, _) = start(MemoryOptions::new(Threads::One, 3), &[2]).await;
        let node = cluster.node(1);
        let group = node.api.group(NAME).expect("it is known");
        let mut number = 0;
        let state = loop {
            let commands = (number + 1..=number + 40_000).map(command).collect();
            number += 40_000;
            group.propose_batch(commands).await.expect("it is served");
            let state = read(node, false).await.expect("it is served");
            if state.len() > 3 << 20 {
                break state;
            }
        };
        let expected = cluster.node(2).read(group.id(), Bytes::new(), DEADLINE).await;
        assert_eq!(state, expected.expect("it has the group"));
        cluster.stop().await;
    });
}

/// What callers on all nodes see while a group moves.
#[derive(Default)]
struct Calls {
    outcomes: Mutex<Outcomes>,
    is_over: AtomicBool,
    longest: Mutex<Duration>,
}

impl Calls {
    /// One write; if it fails, another one.
    async fn write(&self, node: &MemoryNode, number: &mut u64) -> Result<(), String> {
        let mut last = Ok(());
        for _ in 0..2 {
            *number += 1;
            let group = node.api.group(NAME).expect("it was known");
            let outcome = group.propose(command(*number)).await;
            self.outcomes.lock().expect("no caller panics").note(*number, &outcome);
            last = outcome.map(drop).map_err(|error| format!("write at node {}: {error}", node.id));
            if last.is_ok() {
                break;
            }
        }
        last
    }

    async fn read(&self, node: &MemoryNode) -> Result<(), String> {
        let answer = match read(node, false).await {
            Ok(answer) => Ok(answer),
            Err(_) => read(node, false).await,
        };
        answer.map(drop).map_err(|error| format!("read at node {}: {error}", node.id))
    }

    fn took(&self, took: Duration) {
        let mut longest = self.longest.lock().expect("no caller panics");
        *longest = longest.max(took);
    }

    /// Calls through one node until the moves are over. Returns what failed twice.
    async fn go_on(&self, node: &MemoryNode) -> Vec<String> {
        let mut failures = Vec::new();
        let mut number = node.id.get() << 32;
        while !self.is_over.load(Ordering::Relaxed) {
            let began = Instant::now();
            failures.extend(self.write(node, &mut number).await.err());
            failures.extend(self.read(node).await.err());
            self.took(began.elapsed());
            tokio::time::sleep(Duration::from_millis(7)).await;
        }
        failures
    }
}

/// Returns the longest time that a write and a read took together.
async fn move_about(seed: u64) -> Duration {
    let mut options = MemoryOptions::new(Threads::One, seed);
    options.weather.delay = Duration::from_millis(1);
    options.weather.jitter = Duration::from_millis(seed);
    let (cluster, group) = start(options, &[1, 2, 3]).await;
    write(cluster.node(4), 1).await.expect("it is served");
    let calls = Calls::default();
    calls.outcomes.lock().expect("no caller yet").note(1, &Ok::<_, ProposeError>(()));
    let moves = async {
        for nodes in [&[3, 4, 5][..], &[1], &[2, 4], &[1, 3, 5], &[2]] {
            cluster.node(1).api.move_group(group, on(nodes)).await.expect("it is known");
            let is_there = || {
                let has = |node: &MemoryNode| node.status(group).is_some();
                let there = cluster.nodes.iter().filter(|node| has(node));
                there.map(|node| node.id.get()).collect::<Vec<_>>() == nodes
            };
            wait_until("the move", WAIT_MAX, is_there).await;
        }
        calls.is_over.store(true, Ordering::Relaxed);
    };
    let at = |node| calls.go_on(cluster.node(node));
    let (a, b, c, d, e, ()) = tokio::join!(at(1), at(2), at(3), at(4), at(5), moves);
    let failures: Vec<String> = [a, b, c, d, e].concat();
    assert!(failures.is_empty(), "seed {seed}: {failures:?}");
    let state = read(cluster.node(5), false).await.expect("it is served");
    calls.outcomes.lock().expect("no caller panics").check(&counts(&state));
    cluster.stop().await;
    calls.longest.into_inner().expect("no caller panics")
}

#[test]
fn callers_on_all_nodes_are_served_while_a_group_moves() {
    let longest = (0..10).map(|seed| simulate(move_about(seed))).max().expect("there are seeds");
    println!("the longest write and read took {longest:?}");
    assert!(longest <= ELECTION_TIMEOUT, "a write and a read took {longest:?}");
}

/// Larger than a frame, and than all that waits for one peer.
const LONG_BYTES: usize = 40 << 20;

/// Answers with the length of a command or query, or at length if it is "long". Writes the key behind "put ". Panics at the
/// query "panic".
struct Measure;

fn measured(asked: &[u8]) -> Bytes {
    if asked == b"long" { vec![7; LONG_BYTES].into() } else { asked.len().to_string().into() }
}

impl StateMachine for Measure {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        if let Some(key) = command.strip_prefix(b"put ") {
            state.put(key, Bytes::new())?;
        }
        Ok(Response::Accepted(measured(command)))
    }

    fn query(&self, _: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        assert!(query != b"panic", "as asked");
        Ok(measured(query))
    }
}

/// What each call of a table gives on one node.
async fn outcomes(node: &MemoryNode) -> Vec<String> {
    let group = node.api.group(NAME).expect("it is known");
    let of = |count: usize, bytes: usize| vec![Bytes::from(vec![0; bytes]); count];
    let proposals = [
        (of(0, 0), DEADLINE),
        (of(1, COMMAND_BYTES_MAX), DEADLINE),
        (of(1, COMMAND_BYTES_MAX + 1), DEADLINE),
        (of(3, COMMAND_BYTES_MAX), DEADLINE),
        (of(BATCH_COMMANDS_MAX, 0), DEADLINE),
        (of(BATCH_COMMANDS_MAX + 1, 0), DEADLINE),
        (of(1, 1), Duration::from_secs(7_200)),
        (of(1, 1), Duration::MAX),
    ];
    let mut outcomes = Vec::new();
    for (commands, deadline) in proposals {
        let group = group.with_deadline(deadline);
        let proposed = group.propose_batch(commands);
        outcomes.push(match timeout(WAIT_MAX, proposed).await.expect("it is answered") {
            Ok(applied) => format!("{} applied", applied.responses.len()),
            Err(error) => error.as_str().to_owned(),
        });
    }
    let shown = |answer: &Bytes| match answer.len() {
        LONG_BYTES if *answer == measured(b"long") => "long".to_owned(),
        _ => answer.escape_ascii().to_string().split(';').take(1).collect(),
    };
    let put = |bytes| format!("put {}", "k".repeat(bytes));
    for command in [
        put(0),
        put(STATE_KEY_BYTES_MAX),
        put(STATE_KEY_BYTES_MAX + 1),
        "put \0".into(),
        "long".into(),
    ] {
        let applied = group.propose(command).await;
        let response = applied.expect("it is applied").response;
        outcomes.push(format!("{}: {}", response.is_accepted(), shown(response.body())));
    }
    let long = "a".repeat(3 * COMMAND_BYTES_MAX);
    for (query, deadline) in
        [("panic", DEADLINE), ("a", Duration::MAX), ("long", DEADLINE), (&long, DEADLINE)]
    {
        outcomes.push(match group.with_deadline(deadline).read(query.to_owned()).await {
            Ok(answer) => shown(&answer),
            Err(ReadError::Query { what, .. }) => what,
            Err(error) => error.to_string(),
        });
    }
    outcomes
}

#[test]
fn calls_at_and_past_their_limits_end_alike_on_every_node() {
    simulate(async {
        let mut options = MemoryOptions::new(Threads::One, 7);
        options.machine = Arc::new(|_, _| Box::new(Measure));
        let (cluster, group) = start(options, &[2, 3, 4]).await;
        write(cluster.node(1), 1).await.expect("it is served");
        wait_until("long keys", WAIT_MAX, || {
            cluster.nodes.iter().all(|node| node.parts.cluster_version() >= 3)
        })
        .await;
        sleep(ELECTION_TIMEOUT).await;
        let term = || cluster.node(2).status(group).expect("it has a replica").term;
        let before = term();
        let expected = [
            "batch_length",
            "1 applied",
            "too_large",
            "too_large",
            "65536 applied",
            "batch_length",
            "1 applied",
            "1 applied",
            "false: a state key has 0 bytes",
            "true: 1964",
            "false: a state key has 1961 bytes",
            "false: state keys that start with byte 0 belong to the runtime",
            "true: long",
            "the state machine panicked: as asked",
            "1",
            "long",
            "12582912",
        ];
        for node in 1..=4 {
            assert_eq!(outcomes(cluster.node(node)).await, expected, "node {node}");
        }
        assert_eq!(term(), before, "no call has cost an election");
        cluster.stop().await;
    });
}
