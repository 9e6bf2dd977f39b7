//! The first user of a new cluster, from a file that every node has.
//!
//! Not here: when it is added (`cluster::users`).

use std::error::Error;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use polyraft::config_text::decode_text;
use serde::{Deserialize, Serialize};

use super::user::Users;
use super::{Credentials, Grant, Right, Scope, UserChange, UserRefusal, UserSetup};

/// The content of `server.kafka.first_user_file`, as JSON. The user gets `admin` on all topics and all groups.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FirstUser {
    name: String,
    credentials: Credentials,
}

/// Why that file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("server.kafka.first_user_file: {} cannot be used", path.display())]
pub struct FirstUserError {
    path: PathBuf,
    #[source]
    source: Box<dyn Error + Send + Sync>,
}

impl FirstUser {
    /// The user with this name and password.
    pub fn new(name: &str, credentials: Credentials) -> Self {
        Self { name: name.to_owned(), credentials }
    }

    /// Reads and checks a file. Blocks for it.
    ///
    /// # Errors
    /// It cannot be read, or has no valid user.
    pub fn from_file(path: &Path) -> Result<Self, FirstUserError> {
        let read = || -> Result<Self, Box<dyn Error + Send + Sync>> {
            // serde's message would quote a misplaced password.
            let rule = "expected JSON with `name` and `credentials`, as `polyraft init` writes it";
            let text = decode_text(std::fs::read(path)?)?;
            let user: Self = serde_json::from_str(&text).map_err(|_| rule)?;
            user.stored()?;
            Ok(user)
        };
        read().map_err(|source| FirstUserError { path: path.into(), source })
    }

    /// Its name, and what is stored under that.
    pub(crate) fn stored(&self) -> Result<(&str, Option<Bytes>), UserRefusal> {
        let setup = UserSetup { credentials: Some(self.credentials.clone()), ..Default::default() };
        let all =
            |scope| UserChange::Grant(Grant { scope, prefix: String::new(), right: Right::Admin });
        let mut users = Users::new();
        for change in [UserChange::Set(setup), all(Scope::Topics), all(Scope::Groups)] {
            let user = change.apply(&users, &self.name)?.user;
            users.extend(user.map(|user| (self.name.clone(), user)));
        }
        Ok((&self.name, users.remove(&self.name)))
    }
}
