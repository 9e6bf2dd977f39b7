//! Goal: a node is drained, and then leaves, with all of its groups, and every node serves these meanwhile.
//! Method: five nodes, groups on three of them each. A caller on each node writes to one group after the other, and
//! tries again once. The test prints the longest time that a group had no leader. `CHURN=300` takes more groups than CI.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use polyraft::{GroupId, Node, NodeId, NodeState, Role};
use polyraft_tests::harness::cluster::{Cluster, Shape, wait_until};
use polyraft_tests::harness::machines::{count_of, create, number};
use tokio::task::JoinHandle;

/// What panicked in any thread. Actors that die are rebuilt, and nobody else would notice.
static PANICS: AtomicUsize = AtomicUsize::new(0);
const DEADLINE: Duration = Duration::from_secs(120);
/// Longest that one try may take, on a slow machine too.
const WAIT_MAX: Duration = Duration::from_secs(20);
const LEAVING: NodeId = NodeId::new(5);

/// Since when each group has had no leader, and the longest such time.
struct Watch {
    since: BTreeMap<GroupId, Instant>,
    longest: Duration,
}

impl Watch {
    fn look(&mut self, nodes: &[Node], groups: &[GroupId]) {
        let statuses = nodes.iter().flat_map(|node| node.status().groups);
        let led: Vec<GroupId> =
            statuses.filter(|group| group.role == Role::Leader).map(|group| group.group).collect();
        for group in groups {
            if led.contains(group) {
                self.since.remove(group);
            } else {
                let since = self.since.entry(*group).or_insert_with(Instant::now);
                self.longest = self.longest.max(since.elapsed());
            }
        }
    }
}

fn name(place: usize) -> String {
    format!("range-{place}")
}

/// Writes through one node to one group after the other.
struct Caller {
    node: Node,
    /// How many keys it has tried to write; each names its caller and its number.
    tried: usize,
    /// Groups and keys of acknowledged writes.
    written: Vec<(usize, String)>,
    longest: Duration,
}

impl Caller {
    fn new(node: &Node) -> Self {
        Self { node: node.clone(), tried: 0, written: Vec::new(), longest: Duration::ZERO }
    }

    /// One write; if it fails, another one.
    async fn write(&mut self, place: usize) {
        let began = Instant::now();
        let group = self.node.group(&name(place)).expect("every node knows it");
        let mut failures = Vec::new();
        while failures.len() < 2 {
            self.tried += 1;
            let key = format!("{}-{}", self.node.id(), self.tried);
            match group.with_deadline(WAIT_MAX).propose(create(&key)).await {
                Ok(_) => {
                    self.written.push((place, key));
                    self.longest = self.longest.max(began.elapsed());
                    return;
                }
                Err(error) => failures.push(error),
            }
        }
        panic!("node {}, {}: {failures:?}", self.node.id(), name(place));
    }

    /// Writes to every group at least once, and then until `is_over` is set.
    async fn go_on(mut self, count: usize, is_over: Arc<AtomicBool>) -> Self {
        for place in (0..count).cycle() {
            if self.tried >= count && is_over.load(Ordering::Relaxed) {
                break;
            }
            self.write(place).await;
        }
        self
    }
}

/// Ends the callers. What they were told was written is there, once.
async fn check(callers: Vec<JoinHandle<Caller>>, reader: &Node) {
    for caller in callers {
        let Caller { node, written, longest, .. } = caller.await.expect("every write is served");
        println!("node {}: {} writes, the slowest took {longest:?}", node.id(), written.len());
        for (place, key) in written {
            let group = reader.group(&name(place)).expect("it is there");
            assert_eq!(number(&group.read(count_of(&key)).await.expect("a quorum")), 1, "{key}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_drained_and_leaves_with_all_of_its_groups() {
    if crate::own_process::passed_in_child() {
        return;
    }
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        before(panic);
    }));
    let count = std::env::var("CHURN").map_or(60, |count| count.parse().expect("a number"));
    let mut cluster = Cluster::start(Shape::new(5, 1)).await;
    cluster.wait_for_leaders().await;
    let nodes: Vec<Node> = (1..=5).map(|node| cluster.node(node).clone()).collect();
    let mut groups = Vec::new();
    for place in 0..count {
        let on = (0..3).map(|next| NodeId::new((place as u64 + next) % 5 + 1));
        groups.push(nodes[0].add_group(name(place), on).await.expect("a new name"));
    }
    let mut watch = Watch { since: BTreeMap::new(), longest: Duration::ZERO };
    let are_led = || {
        watch.since.clear();
        watch.look(&nodes, &groups);
        watch.since.is_empty()
    };
    wait_until(DEADLINE, "a leader of every group", are_led).await;
    let is_known = |node: &Node| (0..count).all(|place| node.group(&name(place)).is_some());
    wait_until(DEADLINE, "every node to know them", || nodes.iter().all(is_known)).await;
    let is_over = Arc::new(AtomicBool::new(false));
    let staying = &nodes[..4];
    let calls = staying.iter().map(|node| Caller::new(node).go_on(count, is_over.clone()));
    let callers: Vec<_> = calls.map(tokio::spawn).collect();

    watch.longest = Duration::ZERO;
    let began = Instant::now();
    nodes[0].drain_node(LEAVING, true).await.expect("it is known");
    let leads = |node: &Node| node.status().groups.iter().any(|group| group.role == Role::Leader);
    let is_drained = || {
        watch.look(&nodes, &groups);
        !leads(&nodes[4])
    };
    wait_until(DEADLINE, "a node that leads nothing", is_drained).await;
    println!(
        "{count} groups, drained in {:?}, without a leader {:?}",
        began.elapsed(),
        watch.longest
    );

    let began = Instant::now();
    nodes[0].remove_node(LEAVING, false).await.expect("it is known");
    loop {
        watch.look(&nodes, &groups);
        let registry = nodes[0].registry().await.expect("it answers").expect("it was bootstrapped");
        if registry.nodes()[&LEAVING].state == NodeState::Removed {
            break;
        }
        assert!(began.elapsed() < DEADLINE, "{:?}", nodes[4].status().groups);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    println!("removed in {:?}, without a leader {:?}", began.elapsed(), watch.longest);
    assert!(nodes[4].groups().is_empty(), "its groups are elsewhere");
    for group in &groups {
        let there = staying.iter().flat_map(Node::groups).filter(|g| g.id() == *group);
        assert_eq!(there.count(), 3, "group {group}");
    }
    is_over.store(true, Ordering::Relaxed);
    check(callers, &nodes[0]).await;
    drop(nodes);
    cluster.stop_all().await;
    assert_eq!(PANICS.load(Ordering::Relaxed), 0, "an actor died");
}
