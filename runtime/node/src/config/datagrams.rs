//! `limits.datagram_bytes_max`: where the search for the largest datagram between two nodes ends.

use polyraft_transport::DATAGRAM_BYTES;

use super::error::Findings;
use super::{NodeConfig, NodeConfigBuilder};

pub(super) const BYTES_DEFAULT: u16 = *DATAGRAM_BYTES.end();

impl NodeConfig {
    /// The largest UDP payload that this node sends to its peers, in bytes. Each link begins with 1,200, and probes how much its path
    /// carries. Default: 6,500, which needs jumbo frames or loopback.
    pub fn datagram_bytes_max(&self) -> u16 {
        self.datagram_bytes_max
    }
}

impl NodeConfigBuilder {
    /// Sets [`NodeConfig::datagram_bytes_max`], from 1,200 to 6,500. Lower it for a tunnel that passes large datagrams in fragments.
    #[must_use]
    pub fn datagram_bytes_max(mut self, bytes: u16) -> Self {
        self.datagram_bytes_max = Some(bytes);
        self
    }
}

pub(super) fn check(setting: Option<u16>, findings: &mut Findings) {
    if let Some(bytes) = setting {
        let rule = "must be 1200 to 6500";
        findings.require(DATAGRAM_BYTES.contains(&bytes), "limits.datagram_bytes_max", bytes, rule);
    }
}
