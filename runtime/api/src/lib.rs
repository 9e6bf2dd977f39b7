//! What a polyraft server and its clients share.
//!
//! ```text
//! admin interface: AccessToken → admin_client ─HTTP→ NodeReport
//! etcd's API:      proto, the words of its errors; with the default feature `etcd`
//! ```

#![forbid(unsafe_code)]

pub mod access_token;
pub mod admin_client;
#[cfg(feature = "etcd")]
pub mod etcd_words;
#[cfg(feature = "etcd")]
#[doc(hidden)]
pub mod messages;
#[cfg(feature = "etcd")]
pub mod proto;
pub mod report;
