//! Workload: equal replicas are compared while they apply at different times. It is short, so that many seeds can run.
//!
//! ```text
//! seed → three nodes, one group, short logs → writes through every node, and one comparison after the other
//!      → a node is cut off or crashes, and returns from the log or by a snapshot
//! no comparison finds a difference
//! ```

use std::time::Duration;

use polyraft::NodeId;

use super::world::{FIRST, World};
use super::{Report, Run};
use crate::harness::memory_node::keep_short_logs;

pub(super) async fn play(run: Run) -> Report {
    let mut world = World::new(run);
    let options = &mut world.cluster.options;
    options.slice_takes = Duration::from_millis(world.dice.pick(&[0, 2, 20]));
    keep_short_logs(&mut options.settings, world.dice.pick(&[256, 1 << 20]));
    world.start_first(3, &[FIRST]);
    world.wait_ready().await;
    let victim = world.any_running().id;
    compare(&mut world, 2).await;
    if world.dice.per_mille(500) {
        world.set_cut([victim]);
        compare(&mut world, 2).await;
        world.set_cut([]);
    } else {
        let remains = world.crash(victim).await;
        compare(&mut world, 2).await;
        world.start(victim, remains);
    }
    compare(&mut world, 4).await;
    world.end().await
}

async fn compare(world: &mut World, times: u64) {
    for _ in 0..times {
        let api = world.any_running().api.clone();
        let writes = async {
            for _ in 0..3 {
                let node: NodeId = world.any_running().id;
                world.write(node, FIRST);
                world.pass_up_to(40).await;
            }
        };
        let later = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            api.compare_replicas(FIRST).await.expect("the node is in service")
        };
        let ((), compared) = tokio::join!(writes, later);
        assert_eq!(compared.difference, None, "a false alarm");
        let what = ["not compared", "not compared", "compared two", "compared all"];
        world.note(what[compared.nodes.len()], || format!("{compared:?}"));
    }
}
