//! Authentication and authorisation: users, their grants, and SASL.
//!
//! ```text
//! password ─command line→ Credentials ─UserChange→ user ─┬→ Session ─per request→ Caller
//! certificate's common name ─────────────────────────────┘
//! ```
//!
//! Promise: no password is stored, and no credential is shown or logged.
//! Not here: replication of the users (`cluster`), TLS, and which right a request needs (its handler).

mod acl;
mod caller;
mod credentials;
mod first_user;
mod grant;
mod plain;
mod scram;
mod session;
mod sign_in_error;
#[cfg(test)]
pub(crate) mod testing;
mod user;
mod user_change;

pub use acl::Operation;
pub(crate) use acl::{Acl, CLUSTER_NAME, ResourceType};
pub use caller::Caller;
pub use credentials::{Credentials, PASSWORD_BYTES_MAX, PasswordError};
pub(crate) use credentials::{Hash, Keys};
pub use first_user::{FirstUser, FirstUserError};
pub use grant::{Grant, Resource, Right, Scope};
pub(crate) use session::Session;
pub use user::UserView;
pub(crate) use user::{acls_of, mechanisms_of};
pub use user_change::UserSetup;
pub(crate) use user_change::{Changed, USERS_BYTES_MAX, UserChange, UserRefusal};
