//! Typed commands and answers, by serde or prost: a thin layer over [`StateMachine`] and [`GroupHandle`].
//!
//! Implement [`Machine`], give the node a [`Typed`] of it, and call it through [`GroupHandle::typed`]. The example
//! `job_queue` is a whole program. For your own storage, use the byte API with [`Format`].

use std::marker::PhantomData;

use bytes::Bytes;
use polyraft_core::error::{ProposeError, ReadError};
use polyraft_core::ids::{LogIndex, Term};
use polyraft_core::limits::FEED_BYTES_DEFAULT;
use polyraft_core::ports::state_machine::{
    ApplyContext, ApplyError, Response, State, StateMachine,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::group_handle::{AppliedBatch, GroupHandle};

/// An encoding of `T`. Logs keep commands, so later versions of a program must read earlier ones.
pub trait Format<T> {
    /// Encodes a value.
    ///
    /// # Errors
    /// [`ApplyError::Rejected`]: the format cannot hold it.
    fn encode(value: &T) -> Result<Bytes, ApplyError>;

    /// Decodes a value.
    ///
    /// # Errors
    /// [`ApplyError::Decode`].
    fn decode(bytes: &[u8]) -> Result<T, ApplyError>;
}

/// JSON, for serde's types. It has no NaN or infinity: inside an `Option`, they arrive as `None`. So does `Some(None)`.
#[derive(Debug)]
pub struct Json;

impl<T: Serialize + DeserializeOwned> Format<T> for Json {
    fn encode(value: &T) -> Result<Bytes, ApplyError> {
        serde_json::to_vec(value).map(Bytes::from).map_err(ApplyError::reject)
    }

    fn decode(bytes: &[u8]) -> Result<T, ApplyError> {
        serde_json::from_slice(bytes)
            .map_err(|error| ApplyError::Decode { what: error.to_string() })
    }
}

/// Protocol buffers, for messages of prost 0.14.
#[derive(Debug)]
pub struct Prost;

impl<T: prost::Message + Default> Format<T> for Prost {
    fn encode(value: &T) -> Result<Bytes, ApplyError> {
        Ok(value.encode_to_vec().into())
    }

    fn decode(bytes: &[u8]) -> Result<T, ApplyError> {
        T::decode(bytes).map_err(|error| ApplyError::Decode { what: error.to_string() })
    }
}

/// A [`StateMachine`] with types. Each method has the rules and the errors of its namesake there.
pub trait Machine: Send + 'static {
    /// [`Json`], [`Prost`], or your own.
    type Format: Format<Self::Command>
        + Format<Self::Output>
        + Format<Self::Query>
        + Format<Self::Answer>;
    /// What callers propose. Bytes that are not one fault the replica, since a newer one may understand them.
    type Command;
    /// What an accepted command returns.
    type Output;
    /// What callers ask.
    type Query;
    /// What a query returns.
    type Answer;

    /// Applies a command. To refuse it, return [`ApplyError::reject`] with a text, or [`reject`] with a value.
    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: Self::Command,
    ) -> Result<Self::Output, ApplyError>;

    /// Answers a query.
    fn query(&self, state: &dyn State, query: Self::Query) -> Result<Self::Answer, ApplyError>;

    /// Builds derived data from scratch.
    fn open(&mut self, _state: &dyn State) -> Result<(), ApplyError> {
        Ok(())
    }

    /// The version of its code, for rolling upgrades.
    fn machine_version(&self) -> u32 {
        0
    }

    /// About how large the state is, for balancing.
    fn state_bytes(&self) -> Option<u64> {
        None
    }

    /// How much of the feed is kept.
    fn feed_bytes_max(&self) -> u64 {
        FEED_BYTES_DEFAULT
    }

    /// See [`StateMachine::after_restore`].
    ///
    /// # Errors
    /// Faults the group.
    fn after_restore(
        &mut self,
        _state: &mut dyn State,
        _at: &ApplyContext,
    ) -> Result<(), ApplyError> {
        Ok(())
    }

    /// See [`StateMachine::is_disposable_row`].
    fn is_disposable_row(&self, _key: &[u8]) -> bool {
        false
    }

    /// See [`StateMachine::compares_row`].
    fn compares_row(&self, _key: &[u8]) -> bool {
        true
    }
}

/// Makes a [`StateMachine`] of a [`Machine`].
#[derive(Debug)]
pub struct Typed<M>(pub M);

impl<M: Machine> StateMachine for Typed<M> {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        self.0.open(state)
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let output = self.0.apply(state, at, M::Format::decode(command)?)?;
        // The machine has accepted it, and may have changed derived data. The caller fails to decode this text, and shows it.
        Ok(Response::Accepted(
            M::Format::encode(&output).unwrap_or_else(|why| why.to_string().into()),
        ))
    }

    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        M::Format::encode(&self.0.query(state, M::Format::decode(query)?)?)
    }

    fn machine_version(&self) -> u32 {
        self.0.machine_version()
    }

    fn state_bytes(&self) -> Option<u64> {
        self.0.state_bytes()
    }

    fn feed_bytes_max(&self) -> u64 {
        self.0.feed_bytes_max()
    }

    fn after_restore(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
    ) -> Result<(), ApplyError> {
        self.0.after_restore(state, at)
    }

    fn is_disposable_row(&self, key: &[u8]) -> bool {
        self.0.is_disposable_row(key)
    }

    fn compares_row(&self, key: &[u8]) -> bool {
        self.0.compares_row(key)
    }
}

/// Refuses a command with a value, which the caller gets from [`CallError::rejection`]. It travels as JSON, whatever the machine's format.
///
/// # Examples
/// ```
/// # use polyraft::{ApplyError, typed::{self, CallError}};
/// #[derive(serde::Serialize, serde::Deserialize)]
/// enum Refusal { NoFunds { balance: u64 } }
///
/// fn withdraw(balance: u64, amount: u64) -> Result<u64, ApplyError> {
///     balance.checked_sub(amount).ok_or_else(|| typed::reject(&Refusal::NoFunds { balance }))
/// }
///
/// fn explain(error: &CallError) -> String {
///     match error.rejection() {
///         Some(Refusal::NoFunds { balance }) => format!("you have only {balance}"),
///         None => error.to_string(),
///     }
/// }
/// ```
pub fn reject(why: &impl Serialize) -> ApplyError {
    match serde_json::to_string(why) {
        Ok(json) => ApplyError::reject(json),
        Err(error) => ApplyError::reject(format!("the reason cannot be encoded: {error}")),
    }
}

/// Why a typed call has no result.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The machine refused the command, and nothing has changed.
    #[error("rejected: {reason}")]
    Rejected {
        /// What it said.
        reason: String,
    },
    /// Not sent: the format cannot hold the command or query, as JSON cannot hold NaN.
    #[error("the request cannot be encoded")]
    Request(#[source] ApplyError),
    /// The answer is not of its type. A command **was applied**.
    #[error("the request was carried out, but its answer cannot be decoded")]
    Answer(#[source] ApplyError),
    /// The proposal failed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl CallError {
    /// The value that the machine has given to [`reject`]. `None` for any other error, and for a reason that is no `T`, such as the
    /// runtime's text about a key that is too long.
    pub fn rejection<T: DeserializeOwned>(&self) -> Option<T> {
        let Self::Rejected { reason } = self else { return None };
        serde_json::from_str(reason).ok()
    }
}

/// The result of a proposal, with its position in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Indexed<T> {
    /// The entry that carried it, for [`GroupHandle::feed`] or [`GroupHandle::read_behind`].
    pub index: LogIndex,
    /// The entry's term.
    pub term: Term,
    /// The position of its first command within the entry, from 0.
    pub sub_index: u32,
    /// What the machine has returned.
    pub output: T,
}

impl<T> Indexed<T> {
    fn of(batch: &AppliedBatch, output: T) -> Self {
        Self { index: batch.index, term: batch.term, sub_index: batch.first_sub_index, output }
    }
}

/// A group whose machine is an `M`. A cheap clone.
#[derive(Debug)]
pub struct TypedGroup<M> {
    group: GroupHandle,
    machine: PhantomData<fn(M)>,
}

impl GroupHandle {
    /// The same handle with the types of `M`. Set deadline, session and the like before.
    pub fn typed<M: Machine>(&self) -> TypedGroup<M> {
        TypedGroup { group: self.clone(), machine: PhantomData }
    }
}

impl<M: Machine> Clone for TypedGroup<M> {
    fn clone(&self) -> Self {
        self.group.typed()
    }
}

impl<M: Machine> TypedGroup<M> {
    /// The handle without types, for its status, feed and sessions.
    pub fn group(&self) -> &GroupHandle {
        &self.group
    }

    /// As [`GroupHandle::propose`].
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn propose(&self, command: &M::Command) -> Result<M::Output, CallError> {
        Ok(self.propose_indexed(command).await?.output)
    }

    /// As [`Self::propose`], with the command's position in the log.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn propose_indexed(
        &self,
        command: &M::Command,
    ) -> Result<Indexed<M::Output>, CallError> {
        let applied = self.group.propose(Self::encode(command)?).await?;
        let output = Self::decode(&applied.response)?;
        Ok(Indexed {
            index: applied.index,
            term: applied.term,
            sub_index: applied.sub_index,
            output,
        })
    }

    /// As [`GroupHandle::propose_batch`]: one result for each command, in order.
    ///
    /// # Errors
    /// The outer error is that of the whole proposal. A command's own is [`CallError::Rejected`] or [`CallError::Answer`].
    pub async fn propose_batch(
        &self,
        commands: &[M::Command],
    ) -> Result<Indexed<Vec<Result<M::Output, CallError>>>, CallError> {
        let commands = commands.iter().map(Self::encode).collect::<Result<_, _>>()?;
        let batch = self.group.propose_batch(commands).await?;
        Ok(Indexed::of(&batch, batch.responses.iter().map(Self::decode).collect()))
    }

    /// As [`GroupHandle::propose_atomic`]: all commands take effect, or none.
    ///
    /// # Errors
    /// See [`CallError`]. [`CallError::Rejected`] has the reason of the command that was refused.
    pub async fn propose_atomic(
        &self,
        commands: &[M::Command],
    ) -> Result<Indexed<Vec<M::Output>>, CallError> {
        let commands = commands.iter().map(Self::encode).collect::<Result<_, _>>()?;
        let batch = self.group.propose_atomic(commands).await?;
        // The other commands of a refused proposal are rejected without a reason.
        let has_reason = |it: &&Response| !it.is_accepted() && !it.body().is_empty();
        let cause = batch.responses.iter().find(has_reason);
        let outputs = cause.into_iter().chain(&batch.responses).map(Self::decode);
        Ok(Indexed::of(&batch, outputs.collect::<Result<_, _>>()?))
    }

    /// As [`GroupHandle::read`].
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn read(&self, query: &M::Query) -> Result<M::Answer, CallError> {
        let query = M::Format::encode(query).map_err(CallError::Request)?;
        M::Format::decode(&self.group.read(query).await?).map_err(CallError::Answer)
    }

    /// As [`GroupHandle::read_stale`].
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn read_stale(&self, query: &M::Query) -> Result<M::Answer, CallError> {
        let query = M::Format::encode(query).map_err(CallError::Request)?;
        M::Format::decode(&self.group.read_stale(query).await?).map_err(CallError::Answer)
    }

    fn encode(command: &M::Command) -> Result<Bytes, CallError> {
        let command = M::Format::encode(command).map_err(CallError::Request)?;
        // What cannot be read back would fault every replica.
        <M::Format as Format<M::Command>>::decode(&command).map_err(CallError::Request)?;
        Ok(command)
    }

    fn decode(response: &Response) -> Result<M::Output, CallError> {
        match response {
            Response::Accepted(output) => M::Format::decode(output).map_err(|why| {
                let start = String::from_utf8_lossy(&output[..output.len().min(200)]);
                CallError::Answer(ApplyError::other(format!("{why}; it begins with {start:?}")))
            }),
            Response::Rejected(why) => {
                Err(CallError::Rejected { reason: String::from_utf8_lossy(why).into() })
            }
        }
    }
}
