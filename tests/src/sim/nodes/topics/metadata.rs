//! Scenario: calls on several nodes race for the same topics, while the registry loses its leader.
//!
//! Each change of a topic must be exactly that of one call, which got `Ok` unless its node crashed.

use std::collections::BTreeMap;

use polyraft::{
    MetadataError, Node, REGISTRY_GROUP, Registry, RegistryError, Topic, TopicId, TopicSpec,
};

use super::Topics;
use super::faults::Fault::*;

const NAMES: [&str; 3] = ["x", "y", "z"];

#[derive(Debug, Clone)]
enum Call {
    Create(Vec<&'static str>),
    Alter(Topic),
    Grow(Topic),
    Delete(Topic),
}

/// The topics that a call has returned.
type Outcome = Result<Vec<Topic>, MetadataError>;

impl Call {
    async fn run(self, node: Node, number: u64) -> Outcome {
        match self {
            Self::Create(names) => {
                let spec = |name| TopicSpec::new(name, "ledger").metadata(number.to_string());
                node.create_topics(names.into_iter().map(spec)).await
            }
            Self::Alter(it) => {
                let mut config = it.config().clone();
                config.metadata = number.to_string().into();
                Ok(vec![node.alter_topic(it.id(), it.epoch(), config).await?])
            }
            Self::Grow(it) => {
                Ok(vec![node.add_partitions(it.id(), it.epoch(), [it.partitions()]).await?])
            }
            Self::Delete(it) => node.delete_topic(it.id(), it.epoch()).await.map(|()| Vec::new()),
        }
    }

    /// The topic as its caller expects it.
    fn expected(&self) -> Option<&Topic> {
        match self {
            Self::Create(_) => None,
            Self::Alter(it) | Self::Grow(it) | Self::Delete(it) => Some(it),
        }
    }
}

impl Topics {
    pub(super) async fn play_metadata(&mut self) {
        self.start_cluster(&["aaa", "abc"], 0, &[]);
        self.create(1).await;
        for _ in 0..4 {
            self.race().await;
        }
    }

    async fn race(&mut self) {
        let (before, mut calls) = (self.revisions.newest().clone(), Vec::new());
        for _ in 0..3 {
            let (call, node, number) =
                (self.any_call(&before), self.any_node().await, self.world.next_number());
            calls.push((node.id(), call.clone(), number, actix::spawn(call.run(node, number))));
        }
        self.disturb_registry().await;
        let running = self.world.running();
        self.heal().await;
        let mut ended = Vec::new();
        for (node, call, number, task) in calls {
            let outcome =
                self.call("topics changed", async { task.await.expect("no call panics") }).await;
            let is_unknown = !running.contains(&node)
                && matches!(outcome, Err(MetadataError::Registry(RegistryError::Unavailable(_))));
            if outcome.is_ok() || is_unknown {
                ended.push((call, number, outcome));
            }
        }
        let node = self.any_node().await;
        let read = async { node.read_metadata().await.map(|it| it.revision()) };
        let revision = self.call("metadata read", read).await.expect("the cluster has healed");
        let after = self.revisions.all.range(revision..).next().expect("the watch has it").1;
        check(&before, after, &ended);
        self.until(Self::difference).await;
    }

    fn any_call(&mut self, registry: &Registry) -> Call {
        let dice = &mut self.world.dice;
        let topics: Vec<&Topic> = NAMES.iter().filter_map(|name| registry.topic(name)).collect();
        if topics.is_empty() || dice.per_mille(250) {
            return Call::Create((0..dice.pick(&[1, 2, 2])).map(|_| dice.pick(&NAMES)).collect());
        }
        dice.pick(&[Call::Alter, Call::Grow, Call::Delete])(dice.pick(&topics).clone())
    }

    /// Strikes while the calls are under way, which takes a few round trips.
    async fn disturb_registry(&mut self) {
        let delay = self.world.cluster.options.weather.delay.as_millis() as u64;
        self.world.pass_up_to(8 * (delay + 1)).await;
        let Some((leader, _)) = self.leader(REGISTRY_GROUP) else { return };
        if self.world.dice.per_mille(600) {
            let to = self.world.any_running().id;
            let _ = self.call("leader moved", leader.move_leader(REGISTRY_GROUP, to)).await;
        } else {
            let fault = self.world.dice.pick(&[Crash, Crash, Cut, Deaf, LostFrames, StalledDisk]);
            self.inflict(fault, leader.id()).await;
            let millis = self.world.dice.below(2_000);
            self.steps(millis).await;
        }
    }
}

/// Applies the calls that may have had an effect to the topics of `before`. The result must be `after`.
fn check(before: &Registry, after: &Registry, calls: &[(Call, u64, Outcome)]) {
    let by_id = |it: &Registry| -> BTreeMap<TopicId, Topic> {
        it.topics().map(|it| (it.id(), it.clone())).collect()
    };
    let mut topics = by_id(before);
    for (call, _, outcome) in calls {
        let Ok(returned) = outcome else { continue };
        if let Some(expected) = call.expected() {
            // A repeated deletion cannot tell who has deleted the topic.
            let found = topics.remove(&expected.id());
            let is_current = found.map_or(returned.is_empty(), |found| found == *expected);
            assert!(is_current, "a stale epoch was accepted: {calls:?}");
        }
        topics.extend(returned.iter().map(|it| (it.id(), it.clone())));
    }
    for (call, number, outcome) in calls {
        if let Call::Create(names) = call {
            let made: Vec<_> =
                after.topics().filter(|it| it.config().metadata == number.to_string()).collect();
            let is_whole =
                made.iter().all(|it| made.len() == names.len() && it.epoch() == made[0].epoch());
            assert!(is_whole, "a batch is not atomic: {names:?} gave {made:?}");
            topics.extend(
                made.into_iter().filter(|_| outcome.is_err()).map(|it| (it.id(), it.clone())),
            );
        } else if let Some(old) = call.expected().filter(|it| topics.get(&it.id()) == Some(it)) {
            topics.remove(&old.id());
            topics.extend(after.topic_by_id(old.id()).map(|it| (it.id(), it.clone())));
        }
    }
    assert_eq!(topics, by_id(after), "the topics are not what these calls have made: {calls:?}");
}
