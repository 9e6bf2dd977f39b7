//! From state machines to a production process: [`Program`] runs a node with its file, admin interface, metrics, probes and signals.
//! It compiles nothing of etcd or Kafka. `docs/tutorial.md` builds a sharded bank with it.
//!
//! ```text
//! program → node_command → systemd → server ─┬→ admin ─┬→ access, listener → process
//!                                            │         └→ cluster → kinds
//!                                            └→ host → access, kinds, otlp
//! ```
//!
//! The items at the root are stable, and so are the types that they name. The modules are what the services of `polyraft-server` share:
//! their paths stay, but their types may change. Log filters know them as `polyraft_server::…`, so every log call names its target.
//!
//! Not here: any service's protocol; etcd's is in `polyraft-etcd`.

// They panic where nobody reads: see `process::output`.
#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod access;
pub mod admin;
pub mod cluster;
pub mod host;
pub mod kinds;
pub mod listener;
pub mod memory;
pub mod metric_catalogue;
pub mod mutation;
pub mod node_command;
pub mod otlp;
pub mod process;
mod program;
pub mod server;
pub mod server_keys;
pub mod systemd;

pub use access::AccessRole;
pub use axum;
pub use node_command::{BoxError, NodeArgs};
pub use process::recorder::builder as metrics_builder;
pub use program::{Config, Context, NoSettings, Program, ProgramError, Settings};
