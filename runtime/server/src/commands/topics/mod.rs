//! `polyraft topic`, `polyraft balance` and `polyraft kafka`.

pub(super) mod balance;
pub(super) mod kafka;
mod kafka_password;
mod tables;
pub(super) mod topic;
