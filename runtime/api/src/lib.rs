//! What a polyraft server and its clients share.
//!
//! ```text
//! admin interface: AccessToken → admin_client ─HTTP→ NodeReport
//! etcd's API:      proto, the words of its errors
//! ```

#![forbid(unsafe_code)]

pub mod access_token;
pub mod admin_client;
pub mod etcd_words;
#[doc(hidden)]
pub mod messages;
pub mod proto;
pub mod report;
