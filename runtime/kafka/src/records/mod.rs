//! Record batches in Kafka's message format 2.
//!
//! ```text
//! header (61 bytes) | records, compressed as a whole or not at all
//! ```
//!
//! Promise: a batch that passes `check` is one that consumers can read. Its records stay as the
//! producer sent them, in their compression.
//! Not here: offsets, sequence numbers and storage (`partition`).
//! Source: "Message Format" in Kafka's documentation; KIP-98.

mod checksum;
mod deflater;
mod fingerprint;
mod header;
mod inflater;
mod lookup;
mod marker;
mod record;
mod rewrite;
#[cfg(test)]
pub mod testing;
#[cfg(test)]
mod tests;
mod validation;

pub use checksum::Checksum;
pub use fingerprint::fingerprint;
pub use header::{BatchHeader, HEADER_BYTES};
pub use lookup::{first_at_or_after, latest_from};
pub use marker::{marker, marker_for};
pub use rewrite::{Keyed, Unreadable, each_key, rewrite};
pub use validation::{Invalid, Rules, check, with_append_time};
