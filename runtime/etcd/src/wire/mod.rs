//! How answers travel: frames, parts and streams. Nothing here knows a keyspace.

pub(crate) mod framing;
pub(crate) mod long_polls;
pub(crate) mod parts;
pub(crate) mod received;
