//! What every decoder that reads bytes of a peer, a disk, a client or a person must hold (RL-5).
//!
//! ```text
//! bytes → target → decoder → properties
//! ```
//!
//! A target is a function of the bytes that panics when a property does not hold. Where a checksum would keep a
//! fuzzer out, it corrects the checksums of what it was given. The tests give every target its corpus;
//! `tests/fuzz/run.sh` has libFuzzer look for more.

mod batch;
mod cluster;
mod config;
mod etcd;
mod files;
mod gateway;
mod import;
mod journal;
mod kafka;
mod redo;
mod replica;
mod script;
mod state;
mod transport;
mod wire;

/// One decoder, or what stands behind it.
pub struct Target {
    /// Its name, and that of its corpus.
    pub name: &'static str,
    /// Panics if a property does not hold for these bytes.
    pub run: fn(&[u8]),
    /// Inputs made of real encodings.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// Every target.
pub const TARGETS: &[Target] = &[
    Target { name: "frame", run: transport::frame, seeds: transport::frame_seeds },
    Target { name: "hello", run: transport::hello, seeds: transport::hello_seeds },
    Target { name: "wire", run: wire::run, seeds: wire::seeds },
    Target { name: "cluster", run: cluster::run, seeds: cluster::seeds },
    Target { name: "batch", run: batch::run, seeds: batch::seeds },
    Target { name: "replica", run: replica::run, seeds: replica::seeds },
    Target { name: "journal", run: journal::run, seeds: journal::seeds },
    Target { name: "redo", run: redo::run, seeds: redo::seeds },
    Target { name: "state", run: state::run, seeds: state::seeds },
    Target { name: "files", run: files::run, seeds: files::seeds },
    Target { name: "config", run: config::run, seeds: config::seeds },
    Target { name: "etcd", run: etcd::run, seeds: etcd::seeds },
    Target { name: "gateway", run: gateway::run, seeds: gateway::seeds },
    Target { name: "import", run: import::run, seeds: import::seeds },
    Target { name: "kafka", run: kafka::request, seeds: kafka::request_seeds },
    Target { name: "records", run: kafka::records, seeds: kafka::record_seeds },
];
