//! Tests that a seed or a recorded input determines: both simulators, golden traces and the corpora of the fuzzer.
//!
//! They use all of the processor, so they are kept apart from the tests that run in real time.

mod callers;
mod cluster_version;
mod core_seeds;
mod damaged_entries;
mod damaged_majority;
mod divergent_tails;
mod far_reads;
mod first_nodes;
mod fuzz_corpus;
mod half_working;
mod half_working_links;
mod half_working_members;
#[path = "../../../runtime/node/examples/job_queue.rs"]
#[allow(dead_code, reason = "only its test runs here")]
mod job_queue;
mod moves;
mod node_machines;
mod node_seeds;
mod placement;
mod second_opinion;
mod service_kit;
mod stale_logs;
mod test_kit;
mod topic_handles;
mod traces;
