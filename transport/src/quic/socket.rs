//! The endpoint's UDP socket, with buffers for the bursts of a busy link.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Once;

use socket2::{Domain, Protocol, Socket, Type};

/// Asked of the kernel, for each direction. With less, bursts on loopback were seen to be lost.
const BUFFER_BYTES: usize = 4 << 20;
/// Linux reports twice the size that it has granted, as it counts its own overhead.
const REPORTED_PER_GRANTED: usize = if cfg!(target_os = "linux") { 2 } else { 1 };

/// Warns once in a process if the kernel grants smaller buffers. That costs only speed.
pub(super) fn bind_socket(address: SocketAddr) -> io::Result<UdpSocket> {
    static WARNED: Once = Once::new();
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if let Some([receive_bytes, send_bytes]) = capped_buffers(&socket, BUFFER_BYTES)? {
        WARNED.call_once(|| {
            tracing::warn!(
                receive_bytes,
                send_bytes,
                "the kernel caps the UDP buffers, so links may lose packets under load: on Linux, set net.core.rmem_max and \
                 net.core.wmem_max to {BUFFER_BYTES}"
            );
        });
    }
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Asks for buffers of `bytes`. Returns the sizes for receiving and sending, if one is smaller.
fn capped_buffers(socket: &Socket, bytes: usize) -> io::Result<Option<[usize; 2]>> {
    // Linux grants less, and other systems refuse. The sizes below show both.
    let _ = socket.set_recv_buffer_size(bytes);
    let _ = socket.set_send_buffer_size(bytes);
    let reported = [socket.recv_buffer_size()?, socket.send_buffer_size()?];
    let granted = reported.map(|it| it / REPORTED_PER_GRANTED);
    Ok(granted.iter().any(|it| *it < bytes).then_some(granted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_beyond_the_kernels_limit_is_reported_and_a_small_one_is_not() {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP)).unwrap();
        assert_eq!(capped_buffers(&socket, 32 << 10).unwrap(), None);
        // Linux grants no more than half of this.
        let granted = capped_buffers(&socket, i32::MAX as usize).unwrap().expect("it is too much");
        assert!(granted.iter().all(|it| *it >= 32 << 10), "{granted:?}");
    }
}
