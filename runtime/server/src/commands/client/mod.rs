//! What the commands that ask a running cluster share: arguments, requests, output and waits.

pub(super) mod admin_args;
pub(super) mod change_args;
pub(super) mod placed_names;
pub(super) mod remote;
pub(super) mod spread_args;
pub(super) mod wait;
