//! A machine that does with its files what each command says.

use std::collections::BTreeMap;

use bytes::Bytes;
use polyraft::{ApplyContext, ApplyError, Response, State, StateMachine};

pub const APPEND: u8 = b'a';
pub const REMOVE: u8 = b'r';
/// Appends to the file, removes the one before it, and is then rejected.
pub const REGRET: u8 = b'x';
/// Appends the machine's own number: replicas differ from then on.
pub const SIGN: u8 = b's';

pub type Files = BTreeMap<u64, Vec<u8>>;

pub struct Segments(pub u8);

pub fn command(kind: u8, file: u64, data: &[u8]) -> Bytes {
    [&[kind][..], &file.to_be_bytes(), data].concat().into()
}

/// Bytes that do not repeat within a block.
pub fn data(seed: u64, bytes: usize) -> Vec<u8> {
    let period = Vec::from_iter((0..251).map(|at| (at * 7 + seed) as u8));
    let mut data = period.repeat(bytes / period.len() + 1);
    data.truncate(bytes);
    data
}

/// What a query answers for these files.
pub fn digest(files: &Files) -> Bytes {
    let line = |(file, data): (&u64, &Vec<u8>)| {
        format!("{file}: {} B, {:x}\n", data.len(), crc32c::crc32c(data))
    };
    String::from_iter(files.iter().map(line)).into()
}

impl StateMachine for Segments {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let (file, data) = command[1..].split_first_chunk().expect("a file's id");
        let (file, (head, rest)) = (u64::from_be_bytes(*file), data.split_at(data.len().min(3)));
        let position = match command[0] {
            REMOVE => state.remove_file(file).map(|()| 0)?,
            SIGN => state.append_to_file(file, &[&[self.0]])?,
            _ => state.append_to_file(file, &[head, rest])?,
        };
        if command[0] == REGRET {
            state.remove_file(file.saturating_sub(1))?;
            return Ok(Response::Rejected("regretted".into()));
        }
        Ok(Response::Accepted(position.to_string().into()))
    }

    fn query(&self, state: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        let mut files = Files::new();
        for (file, length) in state.file_lengths()? {
            let data = state.read_file(file, 0, usize::MAX)?.expect("it is listed");
            assert_eq!((data.len() as u64, state.file_length(file)?), (length, Some(length)));
            files.insert(file, data.into());
        }
        Ok(digest(&files))
    }
}
