//! Why a client could not sign in.
//!
//! Promise: the text goes to the client and the log, so it quotes nothing that the client sent. It is the same for an unknown
//! user and a wrong password.

/// The connection ends. The same attempt fails again until the user changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum SignInError {
    #[error("invalid user name or password")]
    Credentials,
    #[error("the authorization id must be empty or equal to the user name")]
    AuthorizationId,
    #[error("{0} not supported")]
    Unsupported(&'static str),
    #[error("malformed message: {0}")]
    Malformed(&'static str),
}
