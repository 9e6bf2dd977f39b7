//! Versions of the connection's bytes, negotiated by ALPN (TR-12).

use std::fmt;

use polyraft_core::cluster::cluster_version::{WITH_CHECKS, WITH_REGISTRY_SUM};

/// A version of WIRE.md. A node speaks several, so that a cluster is upgraded one node at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WireVersion(u8);

/// What this build speaks, newest first.
pub const SUPPORTED_WIRE_VERSIONS: &[WireVersion] =
    &[VERSION_CHECK, STARTS, EMPTINESS, BOOTSTRAP, WireVersion(1)];

/// From this version on, a node stops by itself in a cluster of a later version than its own. The bytes are those of version 4.
const VERSION_CHECK: WireVersion = WireVersion(5);

/// From this version on, a node shows the starts of its data directory, and what it knows of the peer's.
pub(super) const STARTS: WireVersion = WireVersion(4);

/// From this version on, a node says in its preamble whether its data directory has groups.
pub(super) const EMPTINESS: WireVersion = WireVersion(3);

/// From this version on, nodes tell each other their status before groups are bootstrapped.
pub(super) const BOOTSTRAP: WireVersion = WireVersion(2);

const ALPN_PREFIX: &str = "polyraft/";

impl WireVersion {
    /// The oldest one that a cluster of this version admits.
    pub(super) fn oldest_in(cluster_version: u32) -> Self {
        match cluster_version {
            WITH_REGISTRY_SUM.. => VERSION_CHECK,
            WITH_CHECKS.. => STARTS,
            _ => Self(1),
        }
    }

    /// Wraps a number: 1 to 255.
    pub const fn new(number: u8) -> Self {
        assert!(number > 0, "wire versions start at 1");
        Self(number)
    }

    /// The number.
    pub const fn get(self) -> u8 {
        self.0
    }

    /// The protocol's name in the TLS handshake.
    pub(super) fn alpn(self) -> Vec<u8> {
        format!("{ALPN_PREFIX}{}", self.0).into_bytes()
    }

    /// The version that a negotiated protocol's name stands for.
    pub(super) fn from_alpn(name: &[u8]) -> Option<Self> {
        let number = std::str::from_utf8(name).ok()?.strip_prefix(ALPN_PREFIX)?.parse().ok()?;
        (number > 0).then_some(Self(number))
    }
}

impl fmt::Display for WireVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stands_for_its_version() {
        let version = WireVersion::new(12);
        assert_eq!(version.alpn(), b"polyraft/12");
        assert_eq!(WireVersion::from_alpn(b"polyraft/12"), Some(version));
        for other in [&b"h3"[..], b"polyraft/", b"polyraft/0", b"polyraft/256", b"\xff"] {
            assert_eq!(WireVersion::from_alpn(other), None);
        }
    }

    #[test]
    fn a_release_is_admitted_up_to_its_cluster_version() {
        let oldest = [0, 1, 2, 10, 11].map(WireVersion::oldest_in);
        assert_eq!(oldest, [1, 1, 4, 4, 5].map(WireVersion::new));
    }

    #[test]
    fn newest_comes_first() {
        assert!(SUPPORTED_WIRE_VERSIONS.is_sorted_by(|a, b| a > b));
    }
}
