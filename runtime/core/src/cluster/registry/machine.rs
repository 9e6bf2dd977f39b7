//! The registry as a state machine: one row for each record.
//!
//! ```text
//! c         counts           n NODE   a node's record       (ids in big-endian order)
//! f GROUP   a removed group  g GROUP  a group's record
//! ```
//!
//! Promise: rows and memory say the same after every command. Only rows of changed records are written.

use std::ops::Bound;

use bytes::Bytes;

use super::Registry;
use super::codec::{self, CodecError};
use crate::ids::{GroupId, NodeId};
use crate::ports::state_machine::{ApplyContext, ApplyError, Response, State, StateMachine};

const COUNTS: &[u8] = b"c";
const NODE: u8 = b'n';
const GROUP: u8 = b'g';
const FORGOTTEN: u8 = b'f';

/// The machine of the registry's group.
#[derive(Debug, Default)]
pub struct RegistryMachine {
    registry: Registry,
}

impl RegistryMachine {
    /// What the rows say.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }
}

impl StateMachine for RegistryMachine {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        let (mut registry, mut damage) = (Registry::default(), None);
        state.scan(Bound::Unbounded, Bound::Unbounded, false, &mut |key, value| {
            let read = read_row(&mut registry, key, value);
            damage = read.err();
            damage.is_none()
        })?;
        self.registry = registry;
        damage.map_or(Ok(()), |error| Err(not_ours("a row", &error)))
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let command = match codec::decode_command(command) {
            // Earlier versions proposed these, and faulted on them.
            Err(CodecError::ZeroId) => {
                return Ok(Response::Rejected(codec::encode_refusal(super::Refusal::ZeroId)));
            }
            decoded => decoded.map_err(|error| not_ours("a command", &error))?,
        };
        let before = self.registry.revision;
        let groups: Vec<GroupId> = self.registry.groups.keys().copied().collect();
        let accepted = match self.registry.apply(command) {
            Ok(accepted) => accepted,
            Err(refusal) => return Ok(Response::Rejected(codec::encode_refusal(refusal))),
        };
        write_rows(&self.registry, before, &groups, state)?;
        Ok(Response::Accepted(codec::encode_accepted(&accepted)))
    }

    /// The whole registry, or nothing if the asker has it.
    fn query(&self, _: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        let since = codec::decode_query(query).map_err(|error| not_ours("a query", &error))?;
        let is_news = since != self.registry.revision;
        Ok(if is_news { codec::encode_registry(&self.registry) } else { Bytes::new() })
    }
}

fn not_ours(what: &str, error: &CodecError) -> ApplyError {
    ApplyError::Decode { what: format!("{what} of the registry: {error}") }
}

fn key(kind: u8, id: u64) -> [u8; 9] {
    let mut key = [kind; 9];
    key[1..].copy_from_slice(&id.to_be_bytes());
    key
}

/// Writes what changed after the revision `before`, when there were `groups`.
fn write_rows(
    registry: &Registry,
    before: u64,
    groups: &[GroupId],
    state: &mut dyn State,
) -> Result<(), ApplyError> {
    state.put(COUNTS, codec::encode_counts(registry))?;
    for (node, record) in registry.nodes.iter().filter(|(_, record)| record.generation > before) {
        state.put(&key(NODE, node.get()), codec::encode_node(*node, record))?;
    }
    for (group, record) in registry.groups.iter().filter(|(_, record)| record.generation > before) {
        state.put(&key(GROUP, group.get()), codec::encode_group(registry, *group, record))?;
    }
    for group in groups.iter().filter(|group| !registry.groups.contains_key(group)) {
        state.delete(&key(GROUP, group.get()))?;
        if registry.forgotten.contains(group) {
            state.put(&key(FORGOTTEN, group.get()), Bytes::new())?;
        }
    }
    Ok(())
}

fn read_row(registry: &mut Registry, key: &[u8], value: &Bytes) -> Result<(), CodecError> {
    let (kind, id) = key.split_first().ok_or(CodecError::Key)?;
    if key == COUNTS {
        return codec::decode_counts(registry, value.clone());
    }
    let id = u64::from_be_bytes(id.try_into().map_err(|_| CodecError::Key)?);
    match *kind {
        NODE => {
            let (node, record) = codec::decode_node(value.clone())?;
            registry.nodes.insert(node, record);
            (node == NodeId::new(id)).then_some(()).ok_or(CodecError::Key)
        }
        GROUP => {
            let group = codec::decode_group(registry, value.clone())?;
            (group == GroupId::new(id)).then_some(()).ok_or(CodecError::Key)
        }
        FORGOTTEN => {
            registry.forgotten.insert(GroupId::new(id));
            Ok(())
        }
        _ => Err(CodecError::Key),
    }
}
