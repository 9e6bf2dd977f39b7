//! Kafka's wire format: frames, headers, and the messages of the APIs that the server serves.
//!
//! ```text
//! frame ─decode_header→ body ─decode_request→ request … response ─encode_response→ chunks
//! ```
//!
//! Promise: no input panics, and no length is trusted before it is checked against the input.
//! Not here: sockets (`connection`), and the content of record batches (`records`).
//! Source: Kafka's protocol guide and message schemas; KIP-482 for the flexible versions.

mod api_key;
#[macro_use]
mod declaration;
mod error_code;
#[cfg(any(test, feature = "simulation"))]
#[macro_use]
mod every_request;
mod frame;
#[cfg(feature = "simulation")]
pub mod fuzzing;
mod messages;
mod reader;
#[cfg(test)]
mod sample;
#[cfg(test)]
mod tests;
mod writer;

pub use api_key::ApiKey;
pub use error_code::ErrorCode;
pub use frame::{Request, RequestHeader, decode_header, decode_request, encode_response};
#[cfg(test)]
pub use frame::{decode_response, encode_request};
pub use messages::*;
pub use reader::Malformed;
