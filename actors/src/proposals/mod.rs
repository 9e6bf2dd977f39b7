//! What travels with a proposal or a read: the caller's reply, its trace and its metrics.

pub(crate) mod entry_metrics;
pub(crate) mod held_answers;
pub mod pipeline;
pub mod proposal;
pub mod proposal_trace;
pub mod remote_reply;
pub mod reply_slots;
pub(crate) mod resend;
pub(crate) mod stage_clock;
