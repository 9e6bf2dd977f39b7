//! What a process has once, however many nodes it runs: descriptors, output, the metrics recorder and request threads.

pub mod descriptors;
pub mod entry;
pub mod huge_pages;
pub mod line_writer;
pub mod output;
pub mod recorder;
pub mod request_threads;
