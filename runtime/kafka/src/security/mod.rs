//! Who a client is and what it may do: users, their grants, and SASL.

mod caller;
mod grant;

pub use caller::Caller;
pub use grant::{Grant, Resource, Right, Scope};
