//! What went wrong, in etcd's codes and words: clients compare the messages literally.

use axum::http::StatusCode;
use polyraft::{ProposeError, ReadError};
use polyraft_api::etcd_words::{
    LEADER_CHANGED, NO_CONNECTION, NO_LEADER, OUTCOME_UNKNOWN, STOPPED, TIMED_OUT,
    TOO_MANY_REQUESTS, UNHEALTHY,
};
use tonic::{Code, Status};

use super::{DELETED_KEYS_MAX, DELETED_KEYS_MAX_IF_SHORT, Limit, ROWS_MAX};
use crate::messages::keyspace::Refusal;

pub(crate) const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

pub(crate) fn too_large() -> Status {
    Status::invalid_argument("etcdserver: request is too large")
}

pub(crate) fn no_leader() -> Status {
    Status::unavailable(NO_LEADER)
}

/// Nothing was done, and another node may do better.
pub(crate) fn no_connection() -> Status {
    Status::unavailable(NO_CONNECTION)
}

/// The error of a call that has already changed something. Clients must not repeat it unasked.
pub(crate) fn after_effect(status: Status) -> Status {
    if status.message() == NO_CONNECTION { outcome_unknown() } else { status }
}

pub(crate) fn outcome_unknown() -> Status {
    Status::unavailable(OUTCOME_UNKNOWN)
}

pub(crate) fn unhealthy() -> Status {
    Status::unavailable(UNHEALTHY)
}

pub(crate) fn stopped() -> Status {
    Status::unavailable(STOPPED)
}

/// The keyspace's own rules.
pub(crate) fn of_refusal(refusal: Refusal) -> Status {
    match refusal {
        Refusal::Compacted => {
            Status::out_of_range("etcdserver: mvcc: required revision has been compacted")
        }
        Refusal::FutureRevision => {
            Status::out_of_range("etcdserver: mvcc: required revision is a future revision")
        }
        Refusal::KeyNotFound => Status::invalid_argument("etcdserver: key not found"),
        Refusal::LeaseNotFound => Status::not_found("etcdserver: requested lease not found"),
        Refusal::LeaseExists => Status::failed_precondition("etcdserver: lease already exists"),
        Refusal::LeaseTooLong => Status::out_of_range("etcdserver: too large lease TTL"),
        Refusal::PermissionDenied => Status::permission_denied("etcdserver: permission denied"),
        Refusal::InvalidToken => Status::unauthenticated("etcdserver: invalid auth token"),
        Refusal::UserEmpty => Status::invalid_argument("etcdserver: user name is empty"),
        Refusal::UserExists => Status::failed_precondition("etcdserver: user name already exists"),
        Refusal::UserNotFound => Status::failed_precondition("etcdserver: user name not found"),
        Refusal::RoleEmpty => Status::invalid_argument("etcdserver: role name is empty"),
        Refusal::RoleExists => Status::failed_precondition("etcdserver: role name already exists"),
        Refusal::RoleNotFound => Status::failed_precondition("etcdserver: role name not found"),
        Refusal::RoleNotGranted => {
            Status::failed_precondition("etcdserver: role is not granted to the user")
        }
        Refusal::PermissionNotGiven => Status::invalid_argument("etcdserver: permission not given"),
        Refusal::PermissionNotGranted => {
            Status::failed_precondition("etcdserver: permission is not granted to the role")
        }
        Refusal::AuthNotEnabled => {
            Status::failed_precondition("etcdserver: authentication is not enabled")
        }
        Refusal::NoRootUser => Status::failed_precondition("etcdserver: root user does not exist"),
        Refusal::NoRootRole => {
            Status::failed_precondition("etcdserver: root user does not have root role")
        }
        Refusal::AuthManagement => Status::invalid_argument("etcdserver: invalid auth management"),
        own => of_limit(own),
    }
}

/// The limits on size and work, most of which etcd does not have.
fn of_limit(refusal: Refusal) -> Status {
    match refusal {
        Refusal::NameTooLong => {
            Status::invalid_argument("polyraft: names of users and roles have at most 400 bytes")
        }
        Refusal::NoAuthYet => Status::unavailable("polyraft: the keyspace has no authentication yet"),
        Refusal::RoleTooLarge => Status::invalid_argument("polyraft: a role or a user has at most 16 MiB"),
        Refusal::KeyTooLong => Status::invalid_argument(format!(
            "polyraft: a key may have at most {} bytes, a run of up to 127 zeros counted as two; 465 until every node runs this version",
            crate::mvcc::KEY_ENCODED_BYTES_MAX
        )),
        Refusal::KeyNeedsUpgrade => Status::invalid_argument(
            "polyraft: a key may have at most 465 bytes until every node runs this version",
        ),
        Refusal::NoSpace => Limit::Quota.refuse(NO_SPACE),
        Refusal::DeletionTooLarge => Limit::Deletion.refuse(format!(
            "polyraft: a request deletes at most {DELETED_KEYS_MAX} keys, or {DELETED_KEYS_MAX_IF_SHORT} while the disk is \
             nearly full, and a key counts once more for each 128 bytes; delete the range in parts"
        )),
        Refusal::TooManyRows => Limit::Rows.refuse(format!(
            "polyraft: a request that writes looks at {ROWS_MAX} versions at most; read large ranges in requests of their own"
        )),
        _ => Status::internal("polyraft: refused for an unknown reason"),
    }
}

/// A write without a result.
pub(crate) fn of_propose(error: &ProposeError) -> Status {
    match error {
        // Not `Unavailable`, which clients and proxies retry.
        ProposeError::NotReplicated { .. } => Status::unknown(
            "polyraft: the write took effect, but on fewer replicas than min_in_sync; do not repeat it",
        ),
        ProposeError::AnswerLost { .. } => Status::unknown(
            "polyraft: the request was applied, but its large answer was lost with the leader; do not repeat it",
        ),
        _ if error.may_have_committed() => outcome_unknown(),
        ProposeError::NotLeader { leader: None, .. } => no_leader(),
        ProposeError::NotLeader { .. } | ProposeError::Superseded { .. } => {
            Status::unavailable(LEADER_CHANGED)
        }
        ProposeError::Overloaded { .. } => Status::resource_exhausted(TOO_MANY_REQUESTS),
        ProposeError::Expired { .. } => Status::unavailable(TIMED_OUT),
        ProposeError::TooLarge { .. } | ProposeError::BatchLength { .. } => too_large(),
        ProposeError::Faulted { .. }
        | ProposeError::NotEnoughReplicas { .. }
        | ProposeError::OlderCluster { .. } => unhealthy(),
        ProposeError::Stopped { .. } => Status::unavailable(STOPPED),
        other => Status::unavailable(other.to_string()),
    }
}

/// A read without a result.
pub(crate) fn of_read(error: &ReadError) -> Status {
    match error {
        ReadError::TimedOut { .. } => Status::unavailable(TIMED_OUT),
        ReadError::Overloaded { .. } => Status::resource_exhausted(TOO_MANY_REQUESTS),
        ReadError::Faulted { .. } => unhealthy(),
        ReadError::Stopped { .. } => Status::unavailable(STOPPED),
        // Another node answers.
        damaged @ ReadError::Damaged { .. } => Status::unavailable(damaged.to_string()),
        other => Status::internal(other.to_string()),
    }
}

/// As etcd's gateway says it.
pub(crate) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use polyraft::{GroupId, NodeId, Term};
    use polyraft_api::etcd_words::was_not_done;
    use tonic::Code;

    use super::*;

    #[test]
    fn writes_fail_with_etcds_codes() {
        let group = GroupId::new(1);
        let (term, leader) = (Term::new(2), Some(NodeId::new(3)));
        let deadline = Duration::from_secs(1);
        for (error, code, message) in [
            (
                ProposeError::NotLeader { group, term, leader: None },
                Code::Unavailable,
                "etcdserver: no leader",
            ),
            (
                ProposeError::NotLeader { group, term, leader },
                Code::Unavailable,
                "etcdserver: leader changed",
            ),
            (
                ProposeError::Overloaded { group, what: "queue" },
                Code::ResourceExhausted,
                "etcdserver: too many requests",
            ),
            (ProposeError::Expired { group, deadline }, Code::Unavailable, TIMED_OUT),
            (
                ProposeError::TooLarge { group, bytes: 2, max: 1 },
                Code::InvalidArgument,
                "etcdserver: request is too large",
            ),
            (ProposeError::Faulted { group }, Code::Unavailable, UNHEALTHY),
            (ProposeError::Stopped { group }, Code::Unavailable, STOPPED),
        ] {
            let status = of_propose(&error);
            assert_eq!((status.code(), status.message()), (code, message), "{error}");
        }
    }

    /// Goal: no unknown outcome reads like a failure. Method: the error's own verdict.
    #[test]
    fn unknown_outcomes_are_told_apart() {
        let group = GroupId::new(1);
        let deadline = Duration::from_secs(1);
        for error in [ProposeError::Unknown { group }, ProposeError::TimedOut { group, deadline }] {
            assert_eq!(of_propose(&error).message(), OUTCOME_UNKNOWN);
            assert!(!was_not_done(&of_propose(&error)));
        }
        let committed = ProposeError::NotReplicated { group, index: polyraft::LogIndex::new(7) };
        assert_eq!(of_propose(&committed).code(), Code::Unknown);
        let known = [
            ProposeError::NotEnoughReplicas { group, what: "voters", in_sync: 1, needed: 2 },
            ProposeError::OlderCluster { group, version: 5 },
            ProposeError::Superseded { group },
            ProposeError::Expired { group, deadline },
            ProposeError::Stopped { group },
        ];
        for error in known {
            assert!(was_not_done(&of_propose(&error)), "{error}");
        }
    }

    #[test]
    fn reads_and_refusals_have_etcds_codes() {
        let group = GroupId::new(1);
        let deadline = Duration::from_secs(1);
        let status = of_read(&ReadError::TimedOut { group, deadline });
        assert_eq!((status.code(), status.message()), (Code::Unavailable, TIMED_OUT));
        assert_eq!(of_refusal(Refusal::Compacted).code(), Code::OutOfRange);
        assert_eq!(of_refusal(Refusal::FutureRevision).code(), Code::OutOfRange);
        assert_eq!(of_refusal(Refusal::KeyNotFound).code(), Code::InvalidArgument);
        assert_eq!(of_refusal(Refusal::LeaseNotFound).code(), Code::NotFound);
    }
}
