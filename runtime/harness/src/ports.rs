//! Loopback ports for processes that die and restart.
//!
//! Promise: a port is free for TCP and UDP when it is returned, and this process gets it only once.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// Below the ephemeral ports, so that no outgoing connection takes the port of a process that is down.
const PORTS: Range<u16> = 13_000..32_000;
const ATTEMPTS: u32 = 1_000;

static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// A free port of 127.0.0.1.
pub fn free_address() -> io::Result<SocketAddr> {
    Ok((Ipv4Addr::LOCALHOST, free_ports(&[0])?).into())
}

/// Reserves a free port at each of `offsets` from a base port; returns the base.
pub fn free_ports(offsets: &[u16]) -> io::Result<u16> {
    let mut taken = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
    let (random, mut last) = (RandomState::new(), io::ErrorKind::AddrInUse.into());
    for attempt in 0..ATTEMPTS {
        let base = PORTS.start + (random.hash_one(attempt) % PORTS.len() as u64) as u16;
        let ports = || offsets.iter().map(|offset| base.saturating_add(*offset));
        if ports().any(|port| taken.contains(&port) || !PORTS.contains(&port)) {
            continue;
        }
        match ports().try_for_each(probe) {
            Ok(()) => {
                taken.extend(ports());
                return Ok(base);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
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
}
