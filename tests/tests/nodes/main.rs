//! Scripted tests of whole nodes, on real adapters or in virtual time: one module per subject.
//!
//! They are one program because cargo links each program and runs them one after the other, while these tests mostly wait.

mod actor_kills;
mod admin;
mod apply;
mod backups;
mod batching;
mod chaos;
mod damaged_state;
mod determinism;
mod drain;
mod error_steps;
mod everywhere;
mod factories;
mod group_churn;
mod heartbeats;
mod large_data;
mod leaks;
mod log_expiry;
mod log_lines;
mod lying_member;
mod members;
mod metrics;
mod operators;
mod overload;
mod own_process;
mod own_storage;
mod proposal_traces;
mod quiescence;
mod raft;
mod refusals;
mod replacements;
mod runtime;
mod snapshots;
mod state_files;
mod storage_faults;
mod turns;
