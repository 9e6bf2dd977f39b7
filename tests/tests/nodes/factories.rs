//! Goal: factories that block hold up no running replica, and no client. Method: real threads, since virtual time cannot block.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use polyraft::testing::harness::ledger::{Ledger, command};
use polyraft::{LocalCluster, TopicSpec};
use polyraft_actors::runtime::guard::{Kill, KillMode};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_actors::runtime::workers::WORKERS_MAX_DEFAULT;
use polyraft_actors::supervisor::actor_target::{ActorTarget, Disturbance};
use polyraft_tests::harness::memory_node::wait_until;

const DEADLINE: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn a_factory_that_blocks_stops_no_client() {
    let gates = Arc::new([OnceLock::new(), OnceLock::new()]);
    let for_factory = gates.clone();
    let cluster = LocalCluster::start_with(3, move |config, group| {
        let [entered, released] = &*for_factory;
        if !group.name().starts_with("quick") && config.node_id().get() == 3 {
            tokio::spawn(async {});
            entered.get_or_init(|| ());
            released.wait();
        }
        Box::new(Ledger::default())
    });
    let cluster = cluster.await.unwrap();
    let [entered, released] = &*gates;
    let blocked = cluster.node(3);
    blocked.add_group("quick", [blocked.id()]).await.unwrap();
    let quick = blocked.ensure_group("quick").await.unwrap().with_deadline(DEADLINE);
    quick.propose(command(2)).await.unwrap();
    let many = TopicSpec::new("many", "slow").partitions(2 * WORKERS_MAX_DEFAULT as u32);
    cluster.node(1).create_topic(many).await.unwrap();
    cluster.node(1).ensure_group("slow").await.unwrap();
    wait_until("the factory", DEADLINE, || entered.get().is_some()).await;
    blocked.add_group("quick-later", [blocked.id()]).await.unwrap();
    for name in ["slow", "quick", "quick-later"] {
        let group = blocked.ensure_group(name).await.unwrap().with_deadline(DEADLINE);
        group.propose(command(1)).await.expect(name);
    }
    released.get_or_init(|| ());
    let slow = blocked.group("slow").unwrap();
    let has_all = || slow.leadership().is_some_and(|led| led.in_sync().count() == 3);
    wait_until("its replica", DEADLINE, has_all).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_unready_while_a_voter_waits_for_its_factory() {
    let gates = Arc::new([OnceLock::new(), OnceLock::new()]);
    let for_factory = gates.clone();
    let cluster = LocalCluster::start_with(3, move |_, _| {
        let [closed, released] = &*for_factory;
        closed.get().inspect(|()| *released.wait());
        Box::new(Ledger::default())
    });
    let cluster = cluster.await.unwrap();
    let ([closed, released], node) = (&*gates, cluster.node(3));
    let group = node.ensure_group("slow").await.unwrap().with_deadline(DEADLINE);
    group.propose(command(1)).await.unwrap();
    let has_all = || group.leadership().is_some_and(|led| led.in_sync().count() == 3);
    wait_until("all replicas", DEADLINE, || has_all() && node.unready().is_empty()).await;
    closed.get_or_init(|| ());
    let kill = Disturbance::Kill(Kill { mode: KillMode::Stop });
    let actor = ActorTarget::OfGroup(ActorKind::Group, group.id());
    drop(actor.disturb(node.parts(), kill).unwrap());
    let cell = node.parts().directory.group(group.id()).unwrap();
    let is_reported = || cell.has_left() && node.unready().iter().any(|it| it.contains("slow"));
    wait_until("the reason", DEADLINE, is_reported).await;
    group.propose(command(2)).await.unwrap();
    released.get_or_init(|| ());
    wait_until("its replica", DEADLINE, || node.unready().is_empty()).await;
    cluster.stop().await;
}
