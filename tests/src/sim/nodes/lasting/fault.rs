//! The faults that last: what is half broken, and on which nodes.

use std::time::Duration;

use polyraft::{NodeId, Obstacle};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_core::ports::Lane;

use crate::sim::nodes::world::World;

pub const MONTH_MS: i64 = 30 * 86_400_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// No machine of the node returns.
    StuckApply,
    StalledState,
    StuckLogWriter,
    StuckBatchers,
    /// The actors that own its replicas.
    StuckGroups,
    /// Between the node and the next one.
    BrokenLink,
    /// Its heartbeats pass, but none of its entries and acknowledgements.
    BlockedAppends,
    /// Its calls and answers do not reach the next node.
    BlockedCalls,
    CutOff,
    NoListener,
    NoSpace,
    /// By this many milliseconds.
    WrongClock(i64),
    /// All clocks were ahead for a moment.
    WrongStamp,
    /// Every machine of every node takes seconds.
    SlowEverywhere,
    /// On all other nodes.
    NoSpaceOnMost,
    /// No node reaches another.
    AllCutOff,
}

impl Fault {
    /// Begins or ends it on `victim`. Obstacles are those of the groups of `kind`.
    pub async fn set(self, world: &mut World, (victim, kind): (NodeId, &str), is_on: bool) {
        let (node, sign) = (world.node(victim), if is_on { 1 } else { -1 });
        let obstacle = |obstacle| node.api.fitness().set_obstacle(kind, obstacle, is_on);
        let next = NodeId::new(victim.get() % world.running().len() as u64 + 1);
        match self {
            Self::StuckApply => node.gate.shut(ActorKind::Applier, is_on),
            Self::StalledState => node.gate.shut(ActorKind::StateFlusher, is_on),
            Self::StuckLogWriter => node.gate.shut(ActorKind::LogWriter, is_on),
            Self::StuckBatchers => node.gate.shut(ActorKind::Batcher, is_on),
            Self::StuckGroups => node.gate.shut(ActorKind::Group, is_on),
            Self::NoListener => obstacle(Obstacle::NoListener),
            Self::NoSpace => obstacle(Obstacle::NoSpace),
            Self::NoSpaceOnMost => {
                for other in world.cluster.nodes.iter().filter(|it| it.id != victim) {
                    other.api.fitness().set_obstacle(kind, Obstacle::LowSpace, is_on);
                }
            }
            Self::WrongClock(by_ms) => node.clock.step_wall(sign * by_ms),
            Self::CutOff => world.set_cut(is_on.then_some(victim)),
            Self::AllCutOff => world.set_cut(world.running().into_iter().filter(|_| is_on)),
            Self::BrokenLink => {
                let mut network = world.network.borrow_mut();
                network.broken = is_on.then_some((victim.min(next), victim.max(next)));
                network.dial();
            }
            Self::BlockedAppends => {
                let peers = world.running().into_iter();
                peers.for_each(|peer| node.transport.clog(peer, Lane::Append, is_on));
            }
            Self::BlockedCalls => node.transport.clog(next, Lane::Request, is_on),
            Self::WrongStamp if is_on => {
                for by_ms in [MONTH_MS, -MONTH_MS] {
                    world.cluster.nodes.iter().for_each(|node| node.clock.step_wall(by_ms));
                    world.pass(1_000).await;
                    world.write_everywhere();
                    world.finish_writes().await;
                }
            }
            Self::WrongStamp => {}
            Self::SlowEverywhere => {
                let takes = Duration::from_secs(if is_on { 3 } else { 0 });
                let gates = world.cluster.nodes.iter().map(|node| &node.gate);
                gates.for_each(|gate| gate.set_takes(ActorKind::Applier, takes));
            }
        }
    }
}
