//! What the requests for ACLs and passwords share: who may send them, and how long they take.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::failure::{self, Failure};
use crate::cluster::{Cluster, Users, WITH_ACLS};
use crate::protocol::ErrorCode;
use crate::security::{Caller, Operation, UserChange};

/// Of one request. Clients wait 30 s by default.
const ANSWER_MAX: Duration = Duration::from_secs(25);

/// The users, for one request that is allowed.
#[derive(Clone, Copy)]
pub struct UserCalls<'a> {
    cluster: &'a Cluster,
    deadline: Instant,
}

impl<'a> UserCalls<'a> {
    /// For a request that only reads.
    pub fn reading(cluster: &'a Cluster, caller: &Caller) -> Result<Self, Failure> {
        failure::require_on_cluster(caller, Operation::Describe)?;
        Self::new(cluster)
    }

    /// For one that changes them.
    pub fn changing(cluster: &'a Cluster, caller: &Caller) -> Result<Self, Failure> {
        if !caller.may_change_users() {
            let why = "this needs grants of admin on all topics and all groups, or the ACL Alter on the cluster";
            return Err(Failure::new(ErrorCode::CLUSTER_AUTHORIZATION_FAILED, why));
        }
        match cluster.node.cluster_version() {
            WITH_ACLS.. => Self::new(cluster),
            version => Err(Failure::new(
                ErrorCode::UNSUPPORTED_VERSION,
                format!("this needs cluster version {WITH_ACLS}; the cluster has {version}"),
            )),
        }
    }

    fn new(cluster: &'a Cluster) -> Result<Self, Failure> {
        if !cluster.settings.has_users() {
            let why = "no listener of this broker has users: set server.kafka.sasl";
            return Err(Failure::new(ErrorCode::SECURITY_DISABLED, why));
        }
        Ok(Self { cluster, deadline: Instant::now() + ANSWER_MAX })
    }

    /// With every change that was acknowledged before.
    pub async fn read(self) -> Result<Users, Failure> {
        Ok(self.in_time(self.cluster.read_users()).await??)
    }

    /// A rule that the change breaks is answered with `refused`.
    pub async fn change(
        self,
        name: &str,
        change: UserChange,
        refused: ErrorCode,
    ) -> Result<(), Failure> {
        let outcome = self.in_time(self.cluster.change_user(name, &change)).await??;
        outcome.map(drop).map_err(|rule| Failure::new(refused, rule.to_string()))
    }

    async fn in_time<T>(self, call: impl Future<Output = T>) -> Result<T, Failure> {
        let late = || {
            let why = format!("not done within {ANSWER_MAX:?}; it is safe to ask again");
            Failure::new(ErrorCode::REQUEST_TIMED_OUT, why)
        };
        // A call that is too late must not begin.
        if Instant::now() >= self.deadline {
            return Err(late());
        }
        timeout_at(self.deadline, call).await.map_err(|_| late())
    }
}
