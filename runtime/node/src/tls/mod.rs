//! TLS between nodes: making certificates, and a running node's files of them.

pub(crate) mod certificate_files;
pub mod certificates;
