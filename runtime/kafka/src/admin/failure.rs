//! Why one item of a request has failed, as Kafka's error code and a message.
//!
//! Promise: an outcome that is unknown is `REQUEST_TIMED_OUT`, which clients retry. A refusal has a code that they do not retry,
//! unless the topic is unknown.

use polyraft::{MetadataError, RegistryError, RegistryRefusal};

use crate::cluster::Unavailable;
use crate::protocol::ErrorCode;
use crate::security::{Caller, Operation, Resource};
use crate::topic_settings::quoted;

/// An error for a client.
#[derive(Debug, Clone, PartialEq)]
pub struct Failure {
    pub code: ErrorCode,
    pub message: String,
}

impl Failure {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    pub fn invalid_request(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::INVALID_REQUEST, message)
    }

    pub fn invalid_config(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::INVALID_CONFIG, message)
    }

    pub fn invalid_assignment(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message)
    }

    pub fn unknown_topic(name: &str) -> Self {
        let message = format!("topic {} does not exist", quoted(name));
        Self::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message)
    }

    /// The request names something twice.
    pub fn duplicate(what: &str) -> Self {
        Self::invalid_request(format!("this {what} appears more than once in the request"))
    }
}

/// The fields `error_code` and `error_message` of a response.
pub fn fields<T>(outcome: Result<T, Failure>) -> (ErrorCode, Option<String>) {
    match outcome {
        Ok(_) => (ErrorCode::NONE, None),
        Err(failure) => (failure.code, Some(failure.message)),
    }
}

/// Requires an operation on a topic.
pub fn require_on_topic(caller: &Caller, operation: Operation, name: &str) -> Result<(), Failure> {
    match caller.may(operation, Resource::Topic(name)) {
        true => Ok(()),
        false => {
            let grant = if operation == Operation::DescribeConfigs {
                "a grant"
            } else {
                "a grant of admin"
            };
            let why = format!("this needs {grant} or the ACL {operation:?} on the topic");
            Err(Failure::new(ErrorCode::TOPIC_AUTHORIZATION_FAILED, why))
        }
    }
}

/// Requires an operation on the cluster.
pub fn require_on_cluster(caller: &Caller, operation: Operation) -> Result<(), Failure> {
    match caller.may(operation, Resource::Cluster) {
        true => Ok(()),
        false => {
            let why = format!(
                "this needs a grant of admin on all topics, or the ACL {operation:?} on the cluster"
            );
            Err(Failure::new(ErrorCode::CLUSTER_AUTHORIZATION_FAILED, why))
        }
    }
}

impl From<Unavailable> for Failure {
    fn from(Unavailable(why): Unavailable) -> Self {
        Self::new(ErrorCode::REQUEST_TIMED_OUT, why)
    }
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        use RegistryRefusal::*;
        let code = match &error {
            RegistryError::Unavailable(_) => ErrorCode::REQUEST_TIMED_OUT,
            RegistryError::Refused(refusal) => match refusal {
                Outdated | NotFounded | NotRegistered(_) => ErrorCode::REQUEST_TIMED_OUT,
                UnknownGroup(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                NothingToCancel => ErrorCode::NO_REASSIGNMENT_IN_PROGRESS,
                UnknownNode(_) | RemovedNode(_) | NotJoined(_) | NoNodes(_) | TooManyNodes
                | BelowMinimum(_) => ErrorCode::INVALID_REPLICA_ASSIGNMENT,
                _ => ErrorCode::INVALID_REQUEST,
            },
            _ => ErrorCode::INVALID_REPLICA_ASSIGNMENT,
        };
        Self::new(code, error.to_string())
    }
}

impl From<MetadataError> for Failure {
    fn from(error: MetadataError) -> Self {
        use MetadataError::*;
        let code = match error {
            Registry(error) => return error.into(),
            Placement(_) => ErrorCode::INVALID_REPLICATION_FACTOR,
            BadName { .. } => ErrorCode::INVALID_TOPIC_EXCEPTION,
            TooLarge { .. } | MinInSync { .. } => ErrorCode::INVALID_CONFIG,
            PartitionCount(_) => ErrorCode::INVALID_PARTITIONS,
            TopicExists(_) => ErrorCode::TOPIC_ALREADY_EXISTS,
            UnknownTopic(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            StaleEpoch { .. } => ErrorCode::REQUEST_TIMED_OUT,
            DuplicatePartition(_)
            | PartitionIndex { .. }
            | PinnedNodes { .. }
            | NotAVoter { .. } => ErrorCode::INVALID_REPLICA_ASSIGNMENT,
            _ => ErrorCode::INVALID_REQUEST,
        };
        Self::new(code, error.to_string())
    }
}
