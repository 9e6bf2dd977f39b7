//! Loopback ports for processes that die and restart.
//!
//! Promise: a port is free for TCP and UDP when it is returned, and this process gets it only once. No other process that
//! asks here gets it while this one lives, even if nothing listens on it.
//!
//! A process owns a block of ports while it holds the block's first UDP port. `tests/kafka/ports.py` follows the same rule.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::{LazyLock, Mutex, PoisonError};

/// Below the ephemeral ports, so that no outgoing connection takes the port of a process that is down.
const PORTS: Range<u16> = 13_000..32_000;
/// Scripts have fixed ports here.
const FIXED_PORTS: Range<u16> = 24_000..25_000;
const BLOCK_PORTS: u16 = 100;

static PORTS_OF_PROCESS: LazyLock<Mutex<Ports>> = LazyLock::new(|| {
    let offset = RandomState::new().hash_one(()) % PORTS.len() as u64;
    Mutex::new(Ports::starting_at(PORTS.start + offset as u16))
});

/// A free port of 127.0.0.1.
pub fn free_address() -> io::Result<SocketAddr> {
    Ok((Ipv4Addr::LOCALHOST, free_ports(&[0])?).into())
}

/// Reserves a free port at each of `offsets` from a base port; returns the base. Fails if no base has them all free.
pub fn free_ports(offsets: &[u16]) -> io::Result<u16> {
    PORTS_OF_PROCESS.lock().unwrap_or_else(PoisonError::into_inner).take(offsets)
}

struct Ports {
    /// Every search begins here, so that few blocks are needed.
    first: u16,
    blocks: BTreeMap<u16, UdpSocket>,
    taken: BTreeSet<u16>,
}

impl Ports {
    fn starting_at(first: u16) -> Self {
        Self { first, blocks: BTreeMap::new(), taken: BTreeSet::new() }
    }

    fn take(&mut self, offsets: &[u16]) -> io::Result<u16> {
        let mut last = io::ErrorKind::AddrInUse.into();
        for base in (self.first..PORTS.end).chain(PORTS.start..self.first) {
            let ports = || offsets.iter().map(|offset| base.saturating_add(*offset));
            let is_usable = |port| PORTS.contains(&port) && !FIXED_PORTS.contains(&port);
            if ports().any(|port| self.taken.contains(&port) || !is_usable(port)) {
                continue;
            }
            match ports().try_for_each(|port| self.own_block_of(port).and_then(|()| probe(port))) {
                Ok(()) => {
                    self.taken.extend(ports());
                    return Ok(base);
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    fn own_block_of(&mut self, port: u16) -> io::Result<()> {
        let first = port - port % BLOCK_PORTS;
        if let Entry::Vacant(block) = self.blocks.entry(first) {
            block.insert(UdpSocket::bind((Ipv4Addr::LOCALHOST, first))?);
        }
        Ok(())
    }
}

fn probe(port: u16) -> io::Result<()> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_port_is_given_twice() {
        let bases = (0..200).map(|_| free_ports(&[0, 100]).unwrap());
        let ports: BTreeSet<_> = bases.flat_map(|base| [base, base + 100]).collect();
        assert_eq!(ports.len(), 400);
        assert!(ports.iter().all(|port| PORTS.contains(port)));
    }

    #[test]
    fn another_process_gets_no_port_of_a_node_that_is_down() {
        let [mut one, mut other] = [PORTS.start; 2].map(Ports::starting_at);
        let mut take_both = |_| [one.take(&[0]).unwrap(), other.take(&[0]).unwrap()];
        assert_eq!(BTreeSet::from_iter((0..150).flat_map(&mut take_both)).len(), 300);
    }
}
