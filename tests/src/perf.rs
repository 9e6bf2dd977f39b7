//! Performance checks: requirements with a numeric limit, each measured by one function on a three-node cluster.
//!
//! ```text
//! Check ─run(Plan)→ Cluster (QUIC, mTLS, LMDB) + load + fault ─→ Report: histograms, checks, verdict
//! ```
//!
//! One file per family. A check says what it offered, what it saw, and whether that is what was asked;
//! `bin/perf.rs` runs them. These are benchmarks: what can be shown without a clock is an ordinary
//! test as well.

mod appending;
mod applying;
mod batching;
mod heartbeats;
mod lanes;
mod load;
pub mod meters;
mod priorities;
pub mod probe;
mod queues;
mod repetitions;
pub mod report;
mod rogue;
mod snapshots;
mod stalls;

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use report::Report;

/// How a check is run.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// How long to measure, without set-up and tear-down.
    pub time: Duration,
}

/// A check that is being measured.
pub type Running = Pin<Box<dyn Future<Output = Report>>>;

/// One check.
pub struct Check {
    /// As the requirements call it.
    pub id: &'static str,
    /// What is asked, in a few words.
    pub asked: &'static str,
    /// Measures it. Needs a multi-threaded tokio runtime.
    pub run: fn(Plan) -> Running,
}

macro_rules! check {
    ($id:literal, $asked:literal, $run:path) => {
        Check { id: $id, asked: $asked, run: |plan| Box::pin($run(plan)) }
    };
}

/// Every check.
pub const CHECKS: &[Check] = &[
    check!("TK-1", "ticks and heartbeats at full load", heartbeats::tk_1),
    check!(
        "TK-1-policies",
        "TK-1 by the scheduling policy of the tick's thread",
        priorities::tk_1_policies
    ),
    check!("TK-2", "heartbeat intervals of 150 ± 15 ms", heartbeats::tk_2),
    check!("TK-3", "heartbeats while each apply batch sleeps 500 ms", heartbeats::tk_3),
    check!("TK-4", "heartbeats while each sync takes 1 s", heartbeats::tk_4),
    check!("RT-2", "memory while each mailbox is flooded", queues::rt_2),
    check!("RT-3", "heartbeats with 1,000,000 proposals queued", queues::rt_3),
    check!("RT-6", "no stall > 10 ms while each sync takes 2 s", stalls::rt_6),
    check!("RT-7", "status < 10 ms while a disk stands still", stalls::rt_7),
    check!("BP-5", "a lone client's p50, batching on and off", batching::bp_5),
    check!("BP-10", "memory under overload", queues::bp_10),
    check!("BP-12", "answers soon after a step-down", batching::bp_12),
    check!("AP-1", "10,000 entries with pauses of 0 to 500 ms", repetitions::ap_1),
    check!("AP-2", "memory and terms at a hundredth of the arrival rate", applying::ap_2),
    check!("AP-6", "1,000 elections that no machine sees", repetitions::ap_6),
    check!("AP-10", "other groups beside one that sleeps 500 ms", applying::ap_10),
    check!("AP-11", "apply to wake p99 < 1 ms", applying::ap_11),
    check!("RF-4", "heartbeats beside a peer that swallows everything", heartbeats::rf_4),
    check!("RF-9", "a log bounded over 1,000,000 writes", repetitions::rf_9),
    check!("ST-2", "commits for 100 groups with a proposal each", appending::st_2),
    check!("ST-4", "append latency from 1,000 to 1,000,000 entries", appending::st_4),
    check!("RL-6", "a leader whose disk stands still leads for 10 s at most", stalls::rl_6),
    check!("SN-1", "a follower returns after 1,000,000 writes", snapshots::sn_1),
    check!("SN-3", "a group of 4 GiB gets a replica under writes", snapshots::sn_3),
    check!("SN-4", "copies whose link is cut, or whose nodes crash", snapshots::sn_4),
    check!("TR-3", "heartbeats beside a full lane, 1 % loss", lanes::tr_3),
    check!("TR-9", "p99 with frames merged and not", lanes::tr_9),
];
