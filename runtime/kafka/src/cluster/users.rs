//! Users: the copy by which requests are allowed, and how old it may be.
//!
//! ```text
//! request ─→ confirmed within AGE_MAX, and no change seen since ─yes→ that copy      no → a quorum answers, or the request is refused
//! ```
//!
//! Promise: [`AGE_MAX`] after a change is acknowledged, no node allows anything by the users before it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use polyraft_service::mutation::Mutation;
use prost::Message;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::machine::Rows;
use super::{Cluster, Unavailable};
use crate::security::{Changed, UserChange, UserRefusal};

/// The greatest age of the users by which a request is allowed.
const AGE_MAX: Duration = Duration::from_secs(10);
/// A copy that is in use is confirmed again at this age. The rest is time for an election.
const RENEWED_AFTER: Duration = Duration::from_secs(2);
/// Longest that a request waits for a quorum.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Longest that one renewal waits, and that a sign-in waits before it uses the confirmed copy.
const ATTEMPT_MAX: Duration = Duration::from_secs(2);
/// After a renewal that has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The encoded users by name.
pub type Users = Arc<BTreeMap<String, Bytes>>;

/// The users as a quorum has confirmed them last.
#[derive(Default)]
pub(super) struct ConfirmedUsers {
    last: Mutex<Option<Confirmed>>,
    /// Held by the request that waits for a quorum on behalf of all.
    reading: tokio::sync::Mutex<()>,
    is_aging: Notify,
}

struct Confirmed {
    users: Users,
    asked: Instant,
    /// Their version, and that of the followed copy when they were asked for. Any other one is news.
    versions: [u64; 2],
}

impl Cluster {
    /// The users as this node's replica has them, however old that is.
    #[cfg(test)]
    pub fn users(&self) -> Users {
        self.shared.borrow().users.clone()
    }

    /// The users with every change that was acknowledged before the call.
    ///
    /// # Errors
    /// No quorum answers.
    pub async fn read_users(&self) -> Result<Users, Unavailable> {
        let (users, version) = self.read_stored_users().await?;
        // Once there was any change, it does not come back.
        let first = self.first_user.as_ref().filter(|_| users.is_empty() && version == 0);
        let Some(first) = first else { return Ok(users) };
        let (name, user) = first.stored().map_err(Unavailable::of)?;
        if self.swap_user(name, None, user).await? {
            tracing::warn!(
                name,
                "Kafka has no users, so that of server.kafka.first_user_file is added"
            );
        }
        Ok(self.read_stored_users().await?.0)
    }

    /// Starts again whenever another change of the user came first. Returns the outcome in words, or the rule that it breaks.
    ///
    /// # Errors
    /// No quorum answers. It is safe to try again.
    pub async fn change_user(
        &self,
        name: &str,
        change: &UserChange,
    ) -> Result<Result<String, UserRefusal>, Unavailable> {
        loop {
            let users = self.read_users().await?;
            let Changed { user, outcome } = match change.apply(&users, name) {
                Ok(changed) => changed,
                Err(refusal) => return Ok(Err(refusal)),
            };
            let old = users.get(name).cloned();
            if old == user || self.swap_user(name, old, user).await? {
                tracing::info!(outcome, "a change of a Kafka user is done");
                return Ok(Ok(outcome));
            }
        }
    }

    /// With their version.
    async fn read_stored_users(&self) -> Result<(Users, u64), Unavailable> {
        let (followed, copy) = {
            let shared = self.shared.borrow();
            (shared.users_version, shared.users.clone())
        };
        let asked = Instant::now();
        let rows = self.shared_group().await?.read(followed.to_be_bytes().to_vec()).await;
        let rows = Rows::decode(rows.map_err(Unavailable::of)?).map_err(Unavailable::of)?;
        let users = if rows.users_version == followed { copy } else { Arc::new(rows.users) };
        let mut last = self.confirmed_users.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.as_ref().is_none_or(|last| last.asked <= asked) {
            let versions = [rows.users_version, followed];
            *last = Some(Confirmed { users: users.clone(), asked, versions });
        }
        Ok((users, rows.users_version))
    }

    /// The users by which a request is allowed. It waits only if the confirmed copy is too old.
    ///
    /// # Errors
    /// It is, and no quorum answers.
    pub async fn users_for_request(&self) -> Result<Users, Unavailable> {
        if let Some(users) = self.recent_users() {
            return Ok(users);
        }
        let read = async {
            let _alone = self.confirmed_users.reading.lock().await;
            match self.recent_users() {
                Some(users) => Ok(users),
                None => self.read_users().await,
            }
        };
        let late = |_| Unavailable(format!("no quorum has confirmed its users within {AGE_MAX:?}"));
        timeout(WAIT_MAX, read).await.map_err(late)?
    }

    /// The same for a sign-in, which also sees a user that was just added.
    ///
    /// # Errors
    /// As for [`Self::users_for_request`].
    pub async fn users_for_sign_in(&self) -> Result<Users, Unavailable> {
        match timeout(ATTEMPT_MAX, self.read_users()).await {
            Ok(Ok(users)) => Ok(users),
            Ok(Err(_)) | Err(_) => self.users_for_request().await,
        }
    }

    fn recent_users(&self) -> Option<Users> {
        let followed = self.shared.borrow().users_version;
        let last = self.confirmed_users.last.lock().unwrap_or_else(PoisonError::into_inner);
        let last = last.as_ref().filter(|last| last.versions.contains(&followed))?;
        let age = last.asked.elapsed();
        if age >= RENEWED_AFTER {
            self.confirmed_users.is_aging.notify_one();
        }
        (age < AGE_MAX || Mutation::UsersNeverAge.is_on()).then(|| last.users.clone())
    }

    /// Keeps the confirmed copy young while requests use it. Runs until it is dropped.
    pub(super) async fn renew_users(&self) {
        loop {
            self.confirmed_users.is_aging.notified().await;
            if !matches!(timeout(ATTEMPT_MAX, self.read_users()).await, Ok(Ok(_))) {
                tracing::debug!("no quorum confirms Kafka's users");
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}
