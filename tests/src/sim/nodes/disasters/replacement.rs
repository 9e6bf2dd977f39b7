//! All replicas of a group but one are replaced, under writes. The call may be interrupted, and a node may crash then.
//!
//! Promise under test: a repetition ends it, only the source's replica stays, and no acknowledged write is lost.

use std::collections::BTreeMap;
use std::time::Duration;

use polyraft::{GroupId, NodeId};
use polyraft_core::status::Health;
use tokio::time::{Instant, sleep};

use super::Disasters;
use crate::sim::nodes::world::{CALM, World};

impl Disasters {
    pub(super) async fn replace_from_one(&mut self) {
        let group = self.world.any_group();
        let mut nodes = self.world.running();
        nodes.retain(|node| self.world.stores(*node, group));
        let source = self.world.dice.pick(&nodes);
        let replica = |node| self.world.node(node).status(group).expect("it is stored").replica;
        let before = BTreeMap::from_iter(nodes.into_iter().map(|node| (node, replica(node))));

        let is_interrupted = self.world.dice.per_mille(500);
        let mut limit =
            if is_interrupted { Duration::from_millis(self.world.dice.below(500)) } else { CALM };
        let until = Instant::now() + CALM;
        while let Err(why) = self.try_to_replace(group, source, limit).await {
            assert!(Instant::now() < until, "{why}\n{}", self.world.describe());
            self.world.note("replacement repeated", || why);
            if limit < CALM {
                let node = self.world.any_running().id;
                self.restart(node).await;
                limit = CALM;
            }
            self.world.pass(1_000).await;
        }

        let is_replaced = |world: &World| {
            before.iter().all(|(node, old)| {
                world.node(*node).status(group).is_some_and(|now| {
                    now.health == Health::Healthy && (now.replica == *old) == (*node == source)
                })
            })
        };
        let is_replaced = self.world.wait_for(CALM.as_millis() as u64, is_replaced).await;
        assert!(is_replaced, "g{group} from n{source}:\n{}", self.world.describe());
        self.world.note("replaced from one", || format!("g{group} from n{source}"));
    }

    /// One call, which is dropped after `limit`. It fences sound replicas, so the writes run without the judge.
    async fn try_to_replace(
        &mut self,
        group: GroupId,
        source: NodeId,
        limit: Duration,
    ) -> Result<(), String> {
        let api = self.world.any_running().api.clone();
        let mut replaced = Box::pin(api.replace_replicas_from(group, source, false));
        let until = Instant::now() + limit;
        while Instant::now() < until {
            let node = self.world.any_running().id;
            self.world.write(node, group);
            let pause = Duration::from_millis(1 + self.world.dice.below(100));
            tokio::select! {
                biased;
                outcome = &mut replaced => return outcome.map(drop).map_err(|why| why.to_string()),
                () = sleep(pause) => {}
            }
        }
        Err("interrupted".to_owned())
    }
}
