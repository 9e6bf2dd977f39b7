//! The loads, and the state machine under them.

use std::time::Duration;

use polyraft::{ApplyContext, ApplyError, Bytes, GroupHandle, Response, State, StateMachine};
use tokio::task::JoinSet;

/// Rows of one group, which commands overwrite in a scattered order.
const ROWS: u64 = 1_000;

/// What a caller does. It is also the state machine that serves it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Proposes 128 bytes that change nothing.
    Command,
    /// Puts 128 bytes into a row.
    Put,
    /// Appends 16 KiB to a state file.
    Append,
    /// A linearizable read.
    Read,
    /// Waits for a second.
    Idle,
}

/// Callers that are spread evenly over the partitions of a topic.
#[derive(Clone, Copy)]
pub struct Load {
    pub name: &'static str,
    pub operation: Operation,
    pub groups: u32,
    pub callers: usize,
    /// Of each caller, one after the other.
    pub calls: usize,
}

#[rustfmt::skip]
pub const LOADS: [Load; 7] = [
    Load { name: "one-caller",  operation: Operation::Command, groups: 1,   callers: 1,     calls: 1_000 },
    Load { name: "few-groups",  operation: Operation::Command, groups: 16,  callers: 4_096, calls: 20 },
    Load { name: "many-groups", operation: Operation::Command, groups: 256, callers: 1_024, calls: 20 },
    Load { name: "rows",        operation: Operation::Put,     groups: 2,   callers: 32,    calls: 1_500 },
    Load { name: "files",       operation: Operation::Append,  groups: 2,   callers: 8,     calls: 512 },
    Load { name: "reads",       operation: Operation::Read,    groups: 16,  callers: 64,    calls: 200 },
    Load { name: "idle",        operation: Operation::Idle,    groups: 256, callers: 1,     calls: 60 },
];

impl Load {
    pub fn operations(self) -> usize {
        self.callers * self.calls
    }

    /// Returns when every caller has made its calls.
    pub async fn run(self, groups: &[GroupHandle]) {
        let bytes = if self.operation == Operation::Append { 16 << 10 } else { 128 };
        let command = Bytes::from(vec![7; bytes]);
        let callers = groups.iter().cycle().take(self.callers);
        let callers = callers.map(|group| self.call(group.clone(), command.clone()));
        JoinSet::from_iter(callers).join_all().await;
    }

    async fn call(self, group: GroupHandle, command: Bytes) {
        for _ in 0..self.calls {
            match self.operation {
                Operation::Idle => tokio::time::sleep(Duration::from_secs(1)).await,
                Operation::Read => drop(group.read("").await.expect("nothing fails")),
                _ => drop(group.propose(command.clone()).await.expect("nothing fails")),
            }
        }
    }
}

impl StateMachine for Operation {
    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        match self {
            Self::Put => {
                let row = (at.index.get() * 7_919 + u64::from(at.sub_index) * 4_993) % ROWS;
                state.put(&row.to_be_bytes(), Bytes::copy_from_slice(command))?;
            }
            Self::Append => _ = state.append_to_file(at.index.get() / 16, &[command])?,
            Self::Command | Self::Read | Self::Idle => {}
        }
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }
}
