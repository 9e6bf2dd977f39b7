//! The runtime's own rows in a group's state: their keys, and values that are protocol buffers.

use prost::Message;

use crate::limits::STATE_KEY_RESERVED;
use crate::ports::state_machine::{State, StateError};

/// The second byte of a key. `t` and `k` are the executor's, `a` and `l` those of files.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(super) enum Kind {
    Change = b'f',
    Feed = b'g',
    SessionClass = b'h',
    SessionOrder = b'o',
    Files = b'n',
    Restored = b'r',
    Session = b's',
    /// Below `t`: the read of a missing row checks the next one, which must not be the machine's, or damage there would fail `open`.
    RequiredVersion = b'p',
}

pub(super) fn key(kind: Kind, parts: &[&[u8]]) -> Vec<u8> {
    let mut key = Vec::with_capacity(24);
    key.extend([STATE_KEY_RESERVED, kind as u8]);
    parts.iter().for_each(|part| key.extend_from_slice(part));
    key
}

/// The big-endian number at an offset of a key.
pub(super) fn number_at(key: &[u8], offset: usize) -> u64 {
    u64::from_be_bytes(*key[offset..].first_chunk().expect("the runtime wrote the key"))
}

pub(super) fn get<M: Message + Default>(
    state: &dyn State,
    key: &[u8],
) -> Result<Option<M>, StateError> {
    let decode = |row| M::decode(row).expect("the runtime wrote it, and rows have checksums");
    Ok(state.get(key)?.map(decode))
}

pub(super) fn put(state: &mut dyn State, key: &[u8], row: &impl Message) -> Result<(), StateError> {
    state.put(key, row.encode_to_vec().into())
}
