//! Goal: a factory that blocks holds up only its own replica. Method: real threads, since virtual time cannot block.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use polyraft::LocalCluster;
use polyraft::testing::harness::ledger::{Ledger, command};
use polyraft_tests::harness::memory_node::wait_until;

const DEADLINE: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn a_factory_that_blocks_stops_no_client() {
    let gates = Arc::new([OnceLock::new(), OnceLock::new()]);
    let for_factory = gates.clone();
    let cluster = LocalCluster::start_with(3, move |config, group| {
        let [entered, released] = &*for_factory;
        if group.name() == "slow" && config.node_id().get() == 3 {
            tokio::spawn(async {});
            entered.get_or_init(|| ());
            released.wait();
        }
        Box::new(Ledger::default())
    });
    let cluster = cluster.await.unwrap();
    let [entered, released] = &*gates;
    for name in ["quick", "slow"] {
        cluster.node(1).ensure_group(name).await.unwrap();
    }
    wait_until("the factory", DEADLINE, || entered.get().is_some()).await;
    let blocked = cluster.node(3);
    for name in ["quick", "slow"] {
        let group = blocked.ensure_group(name).await.unwrap().with_deadline(DEADLINE);
        group.propose(command(1)).await.expect(name);
    }
    released.get_or_init(|| ());
    let slow = blocked.group("slow").unwrap();
    let has_all = || slow.leadership().is_some_and(|led| led.in_sync().count() == 3);
    wait_until("its replica", DEADLINE, has_all).await;
    cluster.stop().await;
}
