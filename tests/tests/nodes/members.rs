//! Goal: a cluster grows, moves its groups and shrinks again while it serves, and nothing is lost.
//!
//! Method: whole nodes in virtual time. Changes go to the registry through any node; writes go on all the
//! time, and the longest pause between two answers is measured.

mod machines;

use std::time::Duration;

use polyraft::{GroupId, NodeId};
use polyraft_actors::control::registry_client;
use polyraft_core::cluster::registry::{
    Accepted, Command, NodeRecord, NodeState, Placement, REGISTRY_GROUP, Registry, RegistryError,
};
use polyraft_core::ports::{GroupIdentity, LogStore};
use polyraft_core::status::Health;
use polyraft_storage::journal::{Journal, JournalOptions, META};
use polyraft_tests::harness::ledger::{Outcomes, command, counts};
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryNode, MemoryOptions, NodeRemains, Threads, simulate, wait_until,
};
use tokio::time::Instant;

const GROUP: GroupId = GroupId::new(1);
const DEADLINE: Duration = Duration::from_secs(60);
/// Of the options' ticks: 20 ms, 50 to 99 of them.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

async fn tell(node: &MemoryNode, command: Command) -> Result<Accepted, RegistryError> {
    registry_client::insist(&node.parts, command).await
}

async fn registry(node: &MemoryNode) -> Registry {
    let registry = node.api.registry().await;
    registry.expect("it answers").expect("it was bootstrapped")
}

fn add_node(id: u64) -> Command {
    Command::AddNode { node: NodeId::new(id), address: format!("node-{id}:1") }
}

fn on(nodes: &[u64]) -> Placement {
    Placement::Nodes(nodes.iter().copied().map(NodeId::new).collect())
}

/// The nodes whose replicas vote in a group, as `node` knows it.
fn voters(node: &MemoryNode, group: GroupId) -> Vec<u64> {
    let Some(status) = node.status(group) else { return Vec::new() };
    let configuration = status.configuration;
    let voters = configuration.voters.iter().filter_map(|voter| configuration.node_of(*voter));
    let mut voters: Vec<u64> = voters.map(NodeId::get).collect();
    voters.sort();
    voters
}

/// Writes one after the other, and notes how long the longest took.
struct Load {
    outcomes: Outcomes,
    next: u64,
    longest: Duration,
}

impl Load {
    async fn write(&mut self, node: &MemoryNode) {
        self.next += 1;
        let began = Instant::now();
        let outcome = node.propose(GROUP, command(self.next), DEADLINE).await;
        self.outcomes.note(self.next, &outcome);
        self.longest = self.longest.max(began.elapsed());
    }

    /// Writes until `is_done`.
    async fn write_until(&mut self, what: &str, node: &MemoryNode, is_done: impl Fn() -> bool) {
        let until = Instant::now() + DEADLINE;
        while !is_done() {
            assert!(Instant::now() < until, "{what}: {:?}", node.status(GROUP));
            self.write(node).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

async fn start(cluster: &mut MemoryCluster, id: u64) {
    cluster.list(id);
    cluster.restart(id, NodeRemains::default());
}

/// Two nodes join the first one.
async fn grow(cluster: &mut MemoryCluster, load: &mut Load) {
    for id in [2, 3] {
        tell(cluster.node(1), add_node(id)).await.expect("a new node");
    }
    for id in [2, 3] {
        start(cluster, id).await;
    }
    let first = cluster.node(1);
    load.write_until("three voters", first, || voters(first, GROUP) == [1, 2, 3]).await;
    let third = cluster.node(3);
    load.write_until("a registry everywhere", third, || voters(third, REGISTRY_GROUP).len() == 3)
        .await;
}

/// A group is added, moved and removed.
async fn use_another_group(cluster: &MemoryCluster) {
    let added = Command::AddGroup { group: None, name: "added".into(), placement: on(&[2, 3]) };
    let added =
        tell(cluster.node(3), added).await.expect("a new name").group.expect("it has an id");
    wait_until("the new group", DEADLINE, || voters(cluster.node(2), added) == [2, 3]).await;
    cluster.node(2).propose(added, command(7), DEADLINE).await.expect("it serves");
    let moved = Command::MoveGroup { group: added, placement: on(&[1]) };
    tell(cluster.node(2), moved).await.expect("it is known");
    wait_until("the move", DEADLINE, || voters(cluster.node(1), added) == [1]).await;
    let gone = |id| cluster.node(id).parts.directory.group(added).is_none();
    wait_until("the old replicas to go", DEADLINE, || gone(2) && gone(3)).await;
    let state = cluster.node(1).read(added, Vec::new().into(), DEADLINE).await.expect("it serves");
    assert_eq!(counts(&state), [(7, 1)]);
    tell(cluster.node(3), Command::RemoveGroup { group: added }).await.expect("it is known");
    wait_until("the group to go", DEADLINE, || gone(1)).await;
}

/// The first node is alone again.
async fn shrink(cluster: &mut MemoryCluster, load: &mut Load) {
    let first = cluster.node(1);
    for id in [2, 3] {
        let remove = Command::RemoveNode { node: NodeId::new(id), is_dead: false };
        tell(first, remove).await.expect("it is known");
    }
    load.write_until("one voter", first, || voters(first, GROUP) == [1]).await;
    let until = Instant::now() + DEADLINE;
    let is_removed = |node: &NodeRecord| node.state == NodeState::Removed;
    while registry(first).await.nodes().values().filter(|node| is_removed(node)).count() < 2 {
        assert!(Instant::now() < until, "{:?}", registry(first).await);
        load.write(first).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    for id in [2, 3] {
        drop(cluster.stop_node(id).await);
    }
}

/// One node grows to three, takes and moves a group, and shrinks to one.
async fn run(seed: u64) -> Duration {
    let mut options = MemoryOptions::new(Threads::One, seed);
    options.weather.delay = Duration::from_millis(2);
    let mut cluster = MemoryCluster::start(1, options);
    cluster.create_group(GROUP).await;
    cluster.leader(GROUP, DEADLINE).await;
    let mut load = Load { outcomes: Outcomes::default(), next: 0, longest: Duration::ZERO };
    for _ in 0..50 {
        load.write(cluster.node(1)).await;
    }
    grow(&mut cluster, &mut load).await;
    use_another_group(&cluster).await;
    shrink(&mut cluster, &mut load).await;
    let first = cluster.node(1);
    load.write(first).await;
    let state = first.read(GROUP, Vec::new().into(), DEADLINE).await.expect("a read");
    load.outcomes.check(&counts(&state));
    cluster.stop().await;
    load.longest
}

#[test]
fn one_node_grows_to_three_and_back_while_it_serves() {
    let longest = (0..20).map(|seed| simulate(run(seed))).max().expect("there are seeds");
    println!("the longest write took {longest:?}");
    assert!(longest <= ELECTION_TIMEOUT, "a write took {longest:?}");
}

/// Goal: a node that starts again owes its vote to whoever counted on it before, also to nodes that its file does not
/// list. Method: they are cut off, so that they cannot know of the new start.
#[test]
fn a_node_that_starts_again_waits_for_nodes_that_only_the_registry_knows() {
    simulate(async {
        let mut cluster = MemoryCluster::start(1, MemoryOptions::new(Threads::One, 1));
        cluster.create_group(GROUP).await;
        cluster.leader(GROUP, DEADLINE).await;
        let mut load = Load { outcomes: Outcomes::default(), next: 0, longest: Duration::ZERO };
        grow(&mut cluster, &mut load).await;
        cluster.isolate(2, true);
        let remains = cluster.stop_node(2).await;
        cluster.restart_listing(2, remains, &[2]);
        let is_new = |cluster: &MemoryCluster| {
            let near = cluster.node(2).parts.directory.beats.news(&mut 0);
            near.is_some_and(|near| near.is_new)
        };
        assert!(is_new(&cluster));
        wait_until("others to have given it up", ELECTION_TIMEOUT, || !is_new(&cluster)).await;
        cluster.stop().await;
    });
}

/// Goal: a node that loses its disk returns by itself, also before the cluster has a registry, and whichever node it
/// is. Method: the disk goes as soon as the first group serves; then every node asks for the registry, as the binary
/// does.
#[test]
fn a_disk_that_is_lost_before_there_is_a_registry_is_replaced() {
    for lost in 1..=3 {
        simulate(async {
            let mut options = MemoryOptions::new(Threads::One, lost);
            options.bootstraps_by_consent = true;
            let mut cluster = MemoryCluster::start(3, options);
            cluster.create_group(GROUP).await;
            cluster.leader(GROUP, DEADLINE).await;
            let mut load = Load { outcomes: Outcomes::default(), next: 0, longest: Duration::ZERO };
            drop(cluster.crash_node(lost).await);
            cluster.restart(lost, NodeRemains::wiped());
            cluster.create_missing(lost, GROUP).await;
            let until = Instant::now() + DEADLINE;
            let is_back = |node: &MemoryNode| {
                let cell = node.parts.directory.group(GROUP);
                cell.is_some_and(|cell| cell.is_stored()) && voters(node, GROUP) == [1, 2, 3]
            };
            while !is_back(cluster.node(lost)) {
                assert!(Instant::now() < until, "node {lost} does not return");
                load.write(cluster.node(lost % 3 + 1)).await;
                for node in &cluster.nodes {
                    let _not_yet = node.api.found_registry().await;
                }
                for other in (1..=3).filter(|other| *other != lost) {
                    cluster.reconnect(NodeId::new(lost), NodeId::new(other));
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            let state = cluster.node(lost).read(GROUP, Vec::new().into(), DEADLINE).await;
            load.outcomes.check(&counts(&state.expect("it serves")));
            cluster.stop().await;
        });
    }
}

/// Goal: a disk that was only not mounted can return to a group that has no quorum without it. Method: one of the group's
/// two nodes runs with an empty directory for a minute.
#[test]
fn a_lost_directory_that_a_quorum_needs_is_not_given_up() {
    simulate(async {
        let mut cluster = MemoryCluster::start(1, MemoryOptions::new(Threads::One, 1));
        cluster.create_group(GROUP).await;
        cluster.leader(GROUP, DEADLINE).await;
        let mut load = Load { outcomes: Outcomes::default(), next: 0, longest: Duration::ZERO };
        grow(&mut cluster, &mut load).await;
        let pair = Command::AddGroup { group: None, name: "pair".into(), placement: on(&[2, 3]) };
        let pair = tell(cluster.node(1), pair).await.expect("a new name").group.expect("an id");
        let has_both = |id| voters(cluster.node(id), pair) == [2, 3];
        wait_until("the new group", DEADLINE, || has_both(2) && has_both(3)).await;
        cluster.node(2).propose(pair, command(1), DEADLINE).await.expect("it serves");

        let (third, data) = (NodeId::new(3), cluster.node(3).parts.data);
        let remains = cluster.stop_node(3).await;
        cluster.restart(3, NodeRemains::wiped());
        let until = Instant::now() + DEADLINE;
        while Instant::now() < until {
            for other in [1, 2] {
                cluster.reconnect(third, NodeId::new(other));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(registry(cluster.node(1)).await.nodes()[&third].data, data);

        drop(cluster.crash_node(3).await);
        cluster.restart(3, remains);
        let state = cluster.node(2).read(pair, Vec::new().into(), DEADLINE).await;
        assert_eq!(counts(&state.expect("it has its quorum again")), [(1, 1)]);
        cluster.stop().await;
    });
}

/// Goal: peers replace a replica whose identity is damaged, so that its own node cannot say which one it is. Method:
/// its row in the log's table, after the record that created the replica was collected.
#[test]
fn a_replica_without_a_readable_identity_is_replaced() {
    simulate(async {
        let mut options = MemoryOptions::new(Threads::One, 1);
        options.journal = JournalOptions::tiny();
        let mut cluster = MemoryCluster::start(1, options);
        cluster.create_group(GROUP).await;
        cluster.leader(GROUP, DEADLINE).await;
        let mut load = Load { outcomes: Outcomes::default(), next: 0, longest: Duration::ZERO };
        grow(&mut cluster, &mut load).await;
        for _ in 0..100 {
            load.write(cluster.node(1)).await;
        }
        let damaged = cluster.node(3).status(GROUP).expect("it votes").replica;
        let remains = cluster.stop_node(3).await;
        let (key, bytes) = remains.disks.log.rows(META).swap_remove(0);
        // The value has the row twice.
        assert!(
            [100, bytes * 8 - 1].iter().all(|bit| remains.disks.log.flip_bit(META, &key, *bit))
        );
        let journal = Journal::open(remains.disks.log.clone(), JournalOptions::tiny());
        let groups = journal.expect("one row is damaged, not the journal").groups();
        assert!(groups.contains(&(GROUP, GroupIdentity::unreadable())), "{groups:?}");

        cluster.restart(3, remains);
        let third = cluster.node(3);
        let is_replaced = || {
            let status = third.status(GROUP);
            status.is_some_and(|new| new.replica > damaged && new.health == Health::Healthy)
                && voters(third, GROUP) == [1, 2, 3]
        };
        load.write_until("a new replica", cluster.node(1), is_replaced).await;
        let state = third.read(GROUP, Vec::new().into(), DEADLINE).await.expect("it serves");
        load.outcomes.check(&counts(&state));
        cluster.stop().await;
    });
}

/// Goal: what a node acknowledged alone stays in view there, though its peers have bootstrapped a group of the same id over
/// an empty log, as versions before the bootstrap by consent did; until a person gives one of them up. Method: such
/// groups are created, and a registry is bootstrapped over both: it takes in the group of node 1, and leaves the other one
/// alone. Then the nodes that tell of it get empty disks.
#[test]
fn groups_that_were_bootstrapped_apart_keep_what_they_have() {
    for seed in 1..=5 {
        for (alone, expected) in [(1, &[2, 3][..]), (3, &[3])] {
            simulate(async {
                let (mut cluster, outcomes) = found_apart(seed, alone).await;
                let told = told_apart(&mut cluster).await;
                assert_eq!(told, expected);
                outcomes.check(&read(cluster.node(alone)).await);
                assert_eq!(read(cluster.node(2)).await, [(1_000, 1)]);
                let kept = read(cluster.node(if told.contains(&1) { 3 } else { 1 })).await;
                for id in told {
                    give_up(&mut cluster, id).await;
                }
                let with = cluster.nodes.iter().filter(|node| node.status(GROUP).is_some());
                for node in with {
                    assert_eq!(read(node).await, kept, "node {}", node.id);
                }
                cluster.stop().await;
            });
        }
    }
}

/// What is acknowledged in a node's group, read with a quorum.
async fn read(node: &MemoryNode) -> Vec<(u64, u64)> {
    let read = node.read(GROUP, Vec::new().into(), DEADLINE).await;
    counts(&read.expect("it serves"))
}

fn is_apart(node: &MemoryNode) -> bool {
    node.parts.apart().contains(&GROUP)
}

/// Three nodes, of which `alone` has a group of its own, with the outcomes of its writes.
async fn found_apart(seed: u64, alone: u64) -> (MemoryCluster, Outcomes) {
    let cluster = MemoryCluster::start(3, MemoryOptions::new(Threads::One, seed));
    let first = cluster.node(alone).create_group(GROUP, &[NodeId::new(alone)]).await;
    first.expect("a healthy disk takes a group");
    let mut load = Load { outcomes: Outcomes::default(), next: 0, longest: Duration::ZERO };
    for _ in 0..50 {
        load.write(cluster.node(alone)).await;
    }
    for node in cluster.nodes.iter().filter(|node| node.id.get() != alone) {
        let created = node.create_group(GROUP, &[1, 2, 3].map(NodeId::new)).await;
        created.expect("a healthy disk takes a group");
    }
    let other = cluster.node(2).propose(GROUP, command(1_000), DEADLINE).await;
    assert!(other.is_ok(), "{other:?}");
    (cluster, load.outcomes)
}

/// Bootstraps a registry, waits for long, and restarts every node. Returns the nodes that tell of the two groups all the time.
async fn told_apart(cluster: &mut MemoryCluster) -> Vec<u64> {
    let until = Instant::now() + DEADLINE;
    while !cluster.nodes.iter().any(is_apart) {
        assert!(Instant::now() < until, "nobody tells of the two groups");
        for node in &cluster.nodes {
            let _not_yet = node.api.found_registry().await;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    tokio::time::sleep(DEADLINE).await;
    let told = cluster.nodes.iter().filter(|node| is_apart(node)).map(|node| node.id.get());
    let told: Vec<u64> = told.collect();
    for id in 1..=3 {
        let remains = cluster.stop_node(id).await;
        cluster.restart(id, remains);
    }
    for id in told.iter().copied() {
        wait_until("it to be told again", DEADLINE, || is_apart(cluster.node(id))).await;
    }
    told
}

/// Node `id` comes back with an empty disk, and reaches the desired state.
async fn give_up(cluster: &mut MemoryCluster, id: u64) {
    drop(cluster.crash_node(id).await);
    let (data, until) = (1_000 + id, Instant::now() + DEADLINE);
    cluster.restart(id, NodeRemains::empty(data));
    let others: Vec<u64> = (1..=3).filter(|other| *other != id).collect();
    loop {
        let known = registry_client::registry(&cluster.node(others[0]).parts).await;
        let has_joined = |known: &Registry| {
            let is_settled = |group| known.groups()[&group].is_settled;
            let has_data = known.nodes()[&NodeId::new(id)].data == data;
            has_data && is_settled(GROUP) && is_settled(REGISTRY_GROUP)
        };
        // It may lack a leader for a while.
        if matches!(&known, Ok(Some(known)) if has_joined(known)) {
            break;
        }
        assert!(Instant::now() < until, "node {id} does not join: {known:?}");
        for other in &others {
            cluster.reconnect(NodeId::new(id), NodeId::new(*other));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Goal: a node that was down while all its peers were replaced finds the cluster through a member that its file lists.
#[test]
fn a_node_whose_peers_were_all_replaced_returns() {
    simulate(async {
        let options =
            MemoryOptions { bootstraps_by_consent: true, ..MemoryOptions::new(Threads::One, 9) };
        let mut cluster = MemoryCluster::start(1, options);
        cluster.create_group(GROUP).await;
        cluster.leader(GROUP, DEADLINE).await;
        let mut load = Load { outcomes: Outcomes::default(), next: 0, longest: Duration::ZERO };
        grow(&mut cluster, &mut load).await;
        let remains = cluster.crash_node(3).await;
        for id in [4, 5] {
            tell(cluster.node(1), add_node(id)).await.expect("a new node");
            start(&mut cluster, id).await;
        }
        let fourth = cluster.node(4);
        let have =
            |nodes: &[u64]| [GROUP, REGISTRY_GROUP].iter().all(|g| voters(fourth, *g) == nodes);
        load.write_until("five voters", cluster.node(1), || have(&[1, 2, 3, 4, 5])).await;
        for node in [1, 2].map(NodeId::new) {
            // Two live voters of three are fewer than are asked for.
            let change = polyraft::Change::RemoveNode { node, is_dead: false };
            fourth.api.force_change(change).await.expect("it is forced");
        }
        load.write_until("three voters", fourth, || have(&[3, 4, 5])).await;
        for id in [1, 2] {
            cluster.crash_node(id).await;
        }
        cluster.restart_listing(3, remains, &[3, 4]);
        let third = cluster.node(3);
        wait_until("node 3 to catch up", DEADLINE, || voters(third, GROUP) == [3, 4, 5]).await;
        let state = third.read(GROUP, Vec::new().into(), DEADLINE).await.expect("it serves");
        load.outcomes.check(&counts(&state));
        cluster.stop().await;
    });
}

/// Goal: a node that was given up and returns serves no removed group, and loses none that only it had.
#[test]
fn a_node_that_was_called_dead_transfers_what_is_left() {
    simulate(async {
        let options =
            MemoryOptions { bootstraps_by_consent: true, ..MemoryOptions::new(Threads::One, 9) };
        let mut cluster = MemoryCluster::start(1, options);
        cluster.create_group(GROUP).await;
        cluster.leader(GROUP, DEADLINE).await;
        let mut load = Load { outcomes: Outcomes::default(), next: 0, longest: Duration::ZERO };
        grow(&mut cluster, &mut load).await;
        let mut groups = Vec::new();
        for name in ["removed", "kept"] {
            let add = Command::AddGroup { group: None, name: name.into(), placement: on(&[3]) };
            let group = tell(cluster.node(1), add).await.expect("a new name").group.expect("an id");
            wait_until("its replica", DEADLINE, || voters(cluster.node(3), group) == [3]).await;
            cluster.node(3).propose(group, command(7), DEADLINE).await.expect("it serves");
            groups.push(group);
        }
        let remains = cluster.crash_node(3).await;
        tokio::time::sleep(5 * ELECTION_TIMEOUT).await;
        let dead = polyraft::Change::RemoveNode { node: NodeId::new(3), is_dead: true };
        cluster.node(1).api.force_change(dead).await.expect("it is forced");
        tell(cluster.node(1), Command::RemoveGroup { group: groups[0] })
            .await
            .expect("it is there");
        cluster.restart(3, remains);
        let successor =
            || [1, 2].into_iter().find(|id| voters(cluster.node(*id), groups[1]) == [*id]);
        wait_until("the other group to move", DEADLINE, || successor().is_some()).await;
        let successor = cluster.node(successor().expect("it was just seen"));
        let state =
            successor.read(groups[1], Vec::new().into(), DEADLINE).await.expect("it serves");
        assert_eq!(counts(&state), [(7, 1)]);
        assert!(cluster.node(3).status(groups[0]).is_none(), "the removed group is deleted");
        cluster.stop().await;
    });
}

#[test]
fn a_group_whose_move_waits_is_served_through_nodes_without_a_replica() {
    simulate(async {
        let mut cluster = MemoryCluster::start(3, MemoryOptions::new(Threads::One, 9));
        cluster.create_group(GROUP).await;
        let on = |node| Placement::Nodes([NodeId::new(node)].into());
        let add = Command::AddGroup { group: None, name: "s".into(), placement: on(1) };
        let added = registry_client::insist(&cluster.node(1).parts, add).await;
        let group = added.expect("a new name").group.expect("it has an id");
        let is_whole = || voters(cluster.node(1), REGISTRY_GROUP) == [1, 2, 3];
        wait_until("the registry on every node", DEADLINE, is_whole).await;
        cluster.crash_node(3).await;
        let moved = tell(cluster.node(1), Command::MoveGroup { group, placement: on(3) }).await;
        moved.expect("it is not checked");
        tokio::time::sleep(Duration::from_secs(5)).await;
        let handle = cluster.node(2).api.group("s").expect("every node knows it");
        handle.with_deadline(DEADLINE).read("").await.expect("node 1 serves it");
        cluster.stop().await;
    });
}

/// Goal: a call that waits on a blank node is served once the node has joined, under whichever replica id.
#[test]
fn a_call_that_waits_for_a_configured_group_gets_its_new_replica() {
    simulate(async {
        let options =
            MemoryOptions { bootstraps_by_consent: true, ..MemoryOptions::new(Threads::One, 9) };
        let mut cluster = MemoryCluster::start(1, options);
        cluster.create_group(GROUP).await;
        cluster.node(1).propose(GROUP, command(7), DEADLINE).await.expect("it serves");
        start(&mut cluster, 2).await;
        cluster.create_missing(2, GROUP).await;
        let (state, added) =
            tokio::join!(read(cluster.node(2)), tell(cluster.node(1), add_node(2)));
        added.expect("a new node");
        assert_eq!(state, [(7, 1)]);
        cluster.stop().await;
    });
}
