"""Loopback ports for processes that die and restart.

Promise: a port is free for TCP and UDP when it is returned. Nobody else who asks here or in runtime/harness/src/ports.rs
gets it while this process lives, even if nothing listens on it. That file has the rule.
"""

import itertools
import random
import socket
import threading
from collections.abc import Iterator

HOST = "127.0.0.1"
BLOCK_PORTS = 100
BLOCKS = [first for first in range(13_000, 32_000, BLOCK_PORTS) if first not in range(24_000, 25_000)]


def _hold(port: int, kind: socket.SocketKind) -> socket.socket | None:
    held = socket.socket(type=kind)
    try:
        held.bind((HOST, port))
    except OSError:
        held.close()
        return None
    return held


def _is_free(port: int) -> bool:
    held = [_hold(port, kind) for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)]
    for each in filter(None, held):
        each.close()
    return None not in held


def _own_ports() -> Iterator[int]:
    for first in random.SystemRandom().sample(BLOCKS, len(BLOCKS)):
        if block := _hold(first, socket.SOCK_DGRAM):
            # It stays open until the process ends.
            block.detach()
            yield from filter(_is_free, range(first + 1, first + BLOCK_PORTS))


_PORTS = _own_ports()
_TAKING = threading.Lock()


def free_ports(count: int, base_port: int | None = None) -> list[int]:
    """Consecutive ports from `base_port` on, or else free ones. Raises OSError if there are too few."""
    if base_port is not None:
        return list(range(base_port, base_port + count))
    with _TAKING:
        ports = list(itertools.islice(_PORTS, count))
    if len(ports) < count:
        raise OSError(f"found only {len(ports)} of {count} free ports")
    return ports
