//! The binary as people, service managers and shells run it: one module per thing that only a process can show.

mod attached_chaos;
mod cluster;
mod command_line;
mod comparison;
mod dev;
mod fenced;
mod growth;
mod idle_clients;
mod kafka_restores;
mod kafka_topics;
mod kafka_users;
mod log;
mod members;
mod node_check;
mod old_data;
mod operator;
mod page_summary;
mod process;
mod refusals;
mod reload;
mod stop;
mod systemd;
mod topics;
mod upgrade;
