//! Goal: a link uses the largest datagrams that its path and both nodes allow, and goes on when the path shrinks.
//! Method: real QUIC on loopback, through a UDP proxy that measures datagrams and loses the large ones.

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::ports::{Lane, Transport};
use polyraft_transport::{Mtu, QuicConfig};
use tokio::runtime::Runtime;

use crate::support::udp_proxy::UdpProxy;
use crate::support::{Authority, QuicNode, at, config, id, runtime, wait_until};

type Setting = fn(QuicConfig) -> QuicConfig;

const JUMBO: Setting = |config| config.mtu(Mtu::Jumbo);
const STANDARD: Setting = |config| config;
/// The search ends this close to the path's limit.
const STEP_BYTES: usize = 40;
/// So long that only QUIC can find the smaller size, and no new connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

struct Path {
    sender: QuicNode,
    proxy: UdpProxy,
    receiver: QuicNode,
}

impl Path {
    fn new(runtime: &Runtime, settings: [Setting; 2], bytes_max: usize) -> Self {
        let authority = Authority::default();
        let [sender, receiver] = [1, 2].map(|node| {
            let plain = config(node, "127.0.0.1:0", authority.identity(node));
            let config = settings[node as usize - 1](plain.idle_timeout(IDLE_TIMEOUT));
            QuicNode::with_config(config, runtime.handle())
        });
        let proxy = UdpProxy::start(receiver.transport.local_addr(), runtime.handle());
        proxy.state.bytes_max.store(bytes_max, SeqCst);
        receiver.transport.set_peers(&[at(1, "127.0.0.1:9")]);
        sender.transport.set_peers(&[at(2, proxy.address)]);
        wait_until("connected", || sender.connected(2) && receiver.connected(1));
        Self { sender, proxy, receiver }
    }

    /// Sends a frame of many datagrams, and waits for it.
    fn carry(&self) {
        let arrived = || self.receiver.recorder.frames(id(1), Lane::Append);
        let before = arrived().len();
        let frame = Bytes::from(vec![before as u8; 100_000]);
        let send = || self.sender.transport.try_send(id(2), Lane::Append, frame.clone());
        wait_until("room", || send().is_ok());
        wait_until("the frame", || arrived().len() > before);
        assert_eq!(arrived()[before..], [frame]);
    }

    fn finds(&self, bytes: RangeInclusive<usize>) {
        let largest = || self.proxy.state.largest.load(SeqCst);
        wait_until("the search", || {
            self.carry();
            largest() >= *bytes.start()
        });
        (0..20).for_each(|_| self.carry());
        assert!(bytes.contains(&largest()), "{} is not in {bytes:?}", largest());
    }
}

#[test]
fn a_link_finds_the_size_that_its_path_and_both_nodes_allow() {
    let runtime = runtime();
    let cases: [([Setting; 2], usize, usize); 5] = [
        ([JUMBO; 2], 0, 6_500),
        ([JUMBO; 2], 4_000, 4_000),
        ([JUMBO; 2], 1_472, 1_472),
        ([JUMBO, STANDARD], 0, 1_472),
        ([|config| config.datagram_bytes_max(1_300); 2], 0, 1_300),
    ];
    for (settings, of_path, expected) in cases {
        Path::new(&runtime, settings, of_path).finds(expected - STEP_BYTES..=expected);
    }
}

#[test]
fn jumbo_datagrams_carry_large_frames() {
    let runtime = runtime();
    let path = Path::new(&runtime, [JUMBO; 2], 0);
    path.finds(6_500 - STEP_BYTES..=6_500);
    let arrived = || path.receiver.recorder.frames(id(1), Lane::Append).len();
    let expected = arrived() + 32;
    let frame = Bytes::from(vec![5; 1 << 20]);
    for _ in 0..32 {
        wait_until("room", || {
            path.sender.transport.try_send(id(2), Lane::Append, frame.clone()).is_ok()
        });
    }
    wait_until("all frames", || arrived() == expected);
    assert_eq!([path.sender.refusals(), path.receiver.refusals()], [[], []]);
}

#[test]
fn a_link_loses_no_frame_when_its_path_shrinks() {
    let runtime = runtime();
    let path = Path::new(&runtime, [JUMBO; 2], 0);
    path.finds(6_500 - STEP_BYTES..=6_500);
    path.proxy.state.bytes_max.store(1_400, SeqCst);
    (0..20).for_each(|_| path.carry());
    assert!(path.proxy.state.lost.load(SeqCst) > 0, "the fault happened");
    assert_eq!(path.sender.transport.link_status()[0].connects, 1);
}
