//! Filler: a state machine without a state, for commands and answers of any size.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use polyraft::{ApplyContext, ApplyError, GroupHandle, NodeId, Response, State, StateMachine};

use super::world::{CALM, World};

/// Of the names of its groups.
const PREFIX: &str = "filler-";

struct Filler;

impl StateMachine for Filler {
    fn apply(
        &mut self,
        _: &mut dyn State,
        _: &ApplyContext,
        mut command: &[u8],
    ) -> Result<Response, ApplyError> {
        Ok(Response::Accepted(vec![0; command.get_u32() as usize].into()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }
}

/// Gives it to the nodes that start from now on.
pub fn install(world: &mut World) {
    world.cluster.options.service =
        Arc::new(|group| group.name().starts_with(PREFIX).then(|| Box::new(Filler) as _));
}

/// Adds `count` of its groups on these `nodes`. Returns their names once every node knows them.
pub async fn add_groups(world: &World, count: u64, nodes: &[NodeId]) -> Vec<String> {
    let names = Vec::from_iter((0..count).map(|number| format!("{PREFIX}{number}")));
    let groups = names.iter().map(|name| (name.clone(), nodes.to_vec()));
    for added in world.node(nodes[0]).api.add_groups(groups).await {
        added.expect("every node runs");
    }
    let are_known = |world: &World| {
        world.cluster.nodes.iter().map(|node| &node.api).all(|api| {
            api.open_changes() == 0 && names.iter().all(|name| api.group(name).is_some())
        })
    };
    assert!(world.wait_for(CALM.as_millis() as u64, are_known).await, "{}", world.describe());
    names
}

pub fn group(world: &World, node: NodeId, name: &str) -> GroupHandle {
    world.node(node).api.group(name).expect("every node knows it")
}

/// A command of at least `bytes`, which cannot be compressed.
pub fn command(world: &mut World, bytes: usize, answer_bytes: u32) -> Bytes {
    let mut command = answer_bytes.to_be_bytes().to_vec();
    while command.len() < bytes {
        command.put_u64(world.dice.number());
    }
    command.into()
}
