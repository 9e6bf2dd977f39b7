//! Passwords, tokens and permissions.
//!
//! Not here: users and roles, which are replicated state (`mvcc::auth`), and the Auth service (`grpc::services::auth`).

pub(crate) mod permissions;
pub(crate) mod token_uses;
pub(crate) mod tokens;
