//! Kafka's protocol as a service of a polyraft server.

mod admin;
mod cluster;
mod consumers;
mod partition;
mod protocol;
mod records;
pub mod security;
mod settings;
mod topic_settings;
mod user_routes;
