//! The state that all brokers share: their addresses, the users, and the next producer id.
//!
//! | row | value |
//! |---|---|
//! | `b`, the node's id in 8 bytes | [`BrokerRow`] |
//! | `u`, the user's name | the user, as `security` encodes it |
//! | `v` | the users' version: 8 bytes that differ after each change |
//! | `p` | the next producer id, 8 bytes |
//!
//! Promise: no producer id is given twice, also after a restore or the loss of this state: ids keep up with the clock.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use polyraft::{ApplyContext, ApplyError, Response, State, StateMachine};
use prost::Message;

use crate::security::USERS_BYTES_MAX;

/// Producer ids that a node takes at once.
pub const PRODUCER_IDS: u64 = 1_024;

/// What a node says of itself.
#[derive(Clone, PartialEq, Message)]
pub struct BrokerRow {
    /// Empty if the node has no listener.
    #[prost(string, tag = "1")]
    pub host: String,
    #[prost(uint32, tag = "2")]
    pub port: u32,
    /// Its disk takes no more records.
    #[prost(bool, tag = "3")]
    pub is_full: bool,
    /// Its clients must sign in.
    #[prost(bool, tag = "4")]
    pub sasl: bool,
    /// From cluster version 15 on. Earlier releases would store the row without them.
    #[prost(message, repeated, tag = "5")]
    pub listeners: Vec<ListenerRow>,
}

/// One of a node's further listeners.
#[derive(Clone, PartialEq, Message)]
pub struct ListenerRow {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub host: String,
    #[prost(uint32, tag = "3")]
    pub port: u32,
    #[prost(bool, tag = "4")]
    pub sasl: bool,
}

impl BrokerRow {
    /// The host and port of the listener with this name, or of the first one.
    pub fn address(&self, listener: Option<&str>) -> Option<(String, u32)> {
        let (host, port) = match listener {
            None => (&self.host, self.port),
            Some(name) => {
                self.listeners.iter().find(|it| it.name == name).map(|it| (&it.host, it.port))?
            }
        };
        (!host.is_empty()).then(|| (host.clone(), port))
    }
}

/// The whole state, and the answer to every query. A query of 8 bytes gets no users if they still have that version.
#[derive(Clone, PartialEq, Message)]
pub struct Rows {
    #[prost(btree_map = "uint64, message", tag = "1")]
    pub brokers: BTreeMap<u64, BrokerRow>,
    #[prost(btree_map = "string, bytes", tag = "2")]
    pub users: BTreeMap<String, Bytes>,
    #[prost(uint64, tag = "3")]
    pub users_version: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct PutBroker {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(message, required, tag = "2")]
    pub row: BrokerRow,
}

/// Rejected with an empty body if the user is not `old`.
#[derive(Clone, PartialEq, Message)]
pub struct SwapUser {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub old: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub new: Option<Bytes>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Command {
    #[prost(message, tag = "1")]
    PutBroker(PutBroker),
    #[prost(message, tag = "2")]
    SwapUser(SwapUser),
    /// Answers the first of this many ids, in 8 bytes.
    #[prost(uint64, tag = "3")]
    TakeProducerIds(u64),
}

#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(oneof = "Command", tags = "1, 2, 3")]
    command: Option<Command>,
}

impl From<Command> for Bytes {
    fn from(command: Command) -> Self {
        Envelope { command: Some(command) }.encode_to_vec().into()
    }
}

/// The state machine of the topic `__kafka_cluster`.
pub struct ClusterMachine;

impl StateMachine for ClusterMachine {
    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let command = Envelope::decode(command).ok().and_then(|envelope| envelope.command);
        match command
            .ok_or_else(|| ApplyError::Decode { what: "a command for Kafka's brokers".into() })?
        {
            Command::PutBroker(PutBroker { node, row }) => {
                state.put(&[b"b", &node.to_be_bytes()[..]].concat(), row.encode_to_vec().into())?;
                Ok(Response::Accepted(Bytes::new()))
            }
            Command::SwapUser(swap) => {
                // With the time, since a restored state may have been at the same index.
                let version = (at.time_ms << 20).wrapping_add(at.index.get());
                state.put(b"v", Bytes::copy_from_slice(&version.to_be_bytes()))?;
                swap_user(state, swap)
            }
            Command::TakeProducerIds(count) => {
                let stored = state.get(b"p")?.and_then(|row| number(&row)).unwrap_or(0);
                let first = stored.max(at.time_ms * PRODUCER_IDS);
                state.put(b"p", Bytes::copy_from_slice(&(first + count).to_be_bytes()))?;
                Ok(Response::Accepted(Bytes::copy_from_slice(&first.to_be_bytes())))
            }
        }
    }

    /// All but the users.
    fn is_disposable_row(&self, key: &[u8]) -> bool {
        !key.starts_with(b"u")
    }

    fn query(&self, state: &dyn State, known: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(rows(state, number(known))?.encode_to_vec().into())
    }
}

pub fn number(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

fn swap_user(
    state: &mut dyn State,
    SwapUser { name, old, new }: SwapUser,
) -> Result<Response, ApplyError> {
    let key = [b"u", name.as_bytes()].concat();
    if state.get(&key)? != old {
        return Ok(Response::Rejected(Bytes::new()));
    }
    match new {
        Some(user) => state.put(&key, user)?,
        None => state.delete(&key)?,
    }
    let mut bytes = 0;
    state.scan_keys(Unbounded, Unbounded, false, &mut |key, length| {
        bytes += if key.starts_with(b"u") { key.len() + length } else { 0 };
        true
    })?;
    if bytes > USERS_BYTES_MAX {
        return Err(ApplyError::reject(format!(
            "all users may take {USERS_BYTES_MAX} bytes together; remove some"
        )));
    }
    Ok(Response::Accepted(Bytes::new()))
}

fn rows(state: &dyn State, known_version: Option<u64>) -> Result<Rows, ApplyError> {
    let users_version = state.get(b"v")?.and_then(|row| number(&row)).unwrap_or(0);
    let mut rows = Rows { users_version, ..Rows::default() };
    let end = if known_version == Some(users_version) { Excluded(&b"u"[..]) } else { Unbounded };
    state.scan(Unbounded, end, false, &mut |key, value| {
        match key {
            [b'b', node @ ..] => {
                rows.brokers.extend(number(node).zip(BrokerRow::decode(&value[..]).ok()))
            }
            [b'u', name @ ..] => {
                drop(rows.users.insert(String::from_utf8_lossy(name).into(), value.clone()))
            }
            _ => {}
        }
        true
    })?;
    Ok(rows)
}
