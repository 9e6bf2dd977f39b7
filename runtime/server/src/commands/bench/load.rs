//! A benchmark's callers: tasks that propose, wait, and propose again, on a runtime of their own.
//!
//! ```text
//! caller: propose or read → answer → [record if measuring] → propose …      until stopped
//! ```
//!
//! A closed loop: a slow answer delays the caller's next call, so the results are of a service at
//! saturation with a known number of calls in flight, not of one at a fixed rate.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::{GroupHandle, ProposeError, ReadError};
use polyraft_api::proto::etcdserverpb::{PutRequest, RangeRequest};
use polyraft_chaos::endpoint::KeyspaceEndpoint;
use polyraft_harness::load::{Caller, Driver, Pace};

use super::scenario::Scenario;
use super::servers::{CALL_MAX, KEY_PREFIX};

/// A caller's pause after a refused call, lest it spins.
const REFUSED_PAUSE: Duration = Duration::from_millis(1);
/// From a caller's key to its next. It is a prime above `--keys`, so that each key has its turn.
const KEY_STEP: u64 = 2_654_435_761;

/// What the callers of one run share.
pub(super) struct Load {
    command: Bytes,
    commands_per_call: usize,
    /// Percentage of calls that are reads.
    reads: u64,
    /// Of each caller of a server.
    keys: u64,
}

/// Whom a caller calls.
#[derive(Clone)]
pub(super) enum Callee {
    /// A group of this process.
    Group(GroupHandle),
    /// A server that runs elsewhere.
    Server(Box<KeyspaceEndpoint>),
}

/// Running callers; each returns its last error.
pub(super) type Callers = Driver<Option<CallError>>;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    /// Of a proposal.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Of a read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Of a server.
    #[error("{}", .0.message())]
    Server(#[from] tonic::Status),
}

impl Load {
    /// A load of commands of `command_bytes` bytes, and `reads` percent of reads.
    pub fn new(scenario: &Scenario, command_bytes: usize, reads: u64, keys: u64) -> Arc<Self> {
        Arc::new(Self {
            command: vec![0x5a; command_bytes].into(),
            commands_per_call: scenario.commands_per_call,
            reads,
            keys,
        })
    }

    /// Starts `in_flight` callers on `runtime`, spread evenly over `callees`. They do not measure yet.
    pub fn start(
        self: &Arc<Self>,
        runtime: &tokio::runtime::Handle,
        callees: &[Callee],
        in_flight: u64,
    ) -> Callers {
        let (mut callers, _entered) = (Driver::new(Pace::Backoff(REFUSED_PAUSE)), runtime.enter());
        callers.measure(false);
        for (number, callee) in (0..in_flight).zip(callees.iter().cycle()) {
            callers.spawn(|caller| self.clone().call(caller, callee.clone(), number));
        }
        callers
    }

    /// Calls until stopped. Not an `async fn`, whose task would hold the arguments twice.
    fn call(
        self: Arc<Self>,
        mut caller: Caller,
        mut callee: Callee,
        number: u64,
    ) -> impl Future<Output = Option<CallError>> {
        let mut key = 0;
        async move {
            let (mut last_error, mut reads) = (None, 0);
            while caller.next().await {
                reads += self.reads;
                let is_read = reads >= 100;
                let outcome = match &mut callee {
                    Callee::Group(group) if is_read => {
                        group.read(Bytes::new()).await.map(drop).map_err(CallError::from)
                    }
                    Callee::Group(group) => self.propose(group).await.map_err(CallError::from),
                    // Boxed: it would make every caller's task several times as large.
                    Callee::Server(server) => {
                        key = (key + KEY_STEP) % self.keys;
                        let name = format!("{KEY_PREFIX}{number}/{key}");
                        Box::pin(self.ask(server, name.into(), is_read)).await
                    }
                };
                reads %= 100;
                caller.record(outcome.is_ok());
                if let Err(error) = outcome {
                    last_error = Some(error);
                }
            }
            last_error
        }
    }

    async fn propose(&self, group: &GroupHandle) -> Result<(), ProposeError> {
        if self.commands_per_call == 1 {
            return group.propose(self.command.clone()).await.map(drop);
        }
        let commands = vec![self.command.clone(); self.commands_per_call];
        group.propose_batch(commands).await.map(drop)
    }

    /// Puts a key, or reads it.
    async fn ask(
        &self,
        server: &mut KeyspaceEndpoint,
        key: Bytes,
        is_read: bool,
    ) -> Result<(), CallError> {
        if is_read {
            let range = RangeRequest { key, ..RangeRequest::default() };
            server.range(range, CALL_MAX).await?;
        } else {
            let put = PutRequest { key, value: self.command.clone(), ..PutRequest::default() };
            server.put(put, CALL_MAX).await?;
        }
        Ok(())
    }
}
