//! Required version: the oldest state machine that may still apply a group's entries.
//!
//! ```text
//! Node::machine_version ─a unit that opens the session SESSION, with the version→ log → a row of the state → snapshots, backups
//!                       └→ the registry ─a restore or a recovery→ the mark of the jump ──┘
//! ```
//!
//! A unit that opens a session never reaches the machine. So releases that do not know this one pass over it, and ignore the row.
//!
//! Promise: an older machine neither opens nor imports such a state, nor applies a later entry. The version falls only by a restore,
//! once no member runs a program that has it.

use bytes::Bytes;
use prost::Message;

use crate::apply::rows::{self, Kind};
use crate::ports::state_machine::{State, StateError, StateMachine};
use crate::proposals::stamp::{Client, Stamp};

/// The session whose opening carries a version. No client's name begins like this.
pub const SESSION: &str = "\0machine version";

const ADVICE: &str = "start a newer program on this node";

/// The group may have commands or rows that the machine would misread.
#[derive(Debug, thiserror::Error)]
#[error(
    "the state machine has version {version}, and the group needs {required} or later: {ADVICE}"
)]
pub struct MachineTooOld {
    version: u32,
    required: u32,
}

impl MachineTooOld {
    /// Whether this error is the reason of a replica's `fault`.
    pub fn has_caused(fault: &str) -> bool {
        fault.contains(ADVICE)
    }
}

#[derive(Message)]
struct Row {
    #[prost(uint32, tag = "1")]
    version: u32,
}

/// The command of the unit that opens [`SESSION`].
pub fn command(version: u32) -> Bytes {
    Bytes::copy_from_slice(&version.to_be_bytes())
}

/// The version that a unit requires, if it is such a unit.
pub(super) fn of_unit(stamp: &Stamp, commands: &[&[u8]]) -> Option<u32> {
    match (&stamp.client, commands) {
        (Client::Named(name), [command]) if stamp.sequence == 0 && &**name == SESSION => {
            Some(u32::from_be_bytes((*command).try_into().ok()?))
        }
        _ => None,
    }
}

pub(super) fn check(machine: &dyn StateMachine, required: u32) -> Result<(), MachineTooOld> {
    let version = machine.machine_version();
    if version < required { Err(MachineTooOld { version, required }) } else { Ok(()) }
}

pub(super) fn load(state: &dyn State) -> Result<u32, StateError> {
    let row: Option<Row> = rows::get(state, &rows::key(Kind::RequiredVersion, &[]))?;
    Ok(row.map_or(0, |row| row.version))
}

pub(super) fn raise(state: &mut dyn State, version: u32) -> Result<(), StateError> {
    if load(state)? >= version {
        return Ok(());
    }
    rows::put(state, &rows::key(Kind::RequiredVersion, &[]), &Row { version })
}
