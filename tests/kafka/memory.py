#!/usr/bin/env python3
"""Three nodes, each in a control group of 512 MiB, under producers at full speed and etcd's large reads at once.

Before that, watchers of the first node stop reading, and get more events than it has memory. They stay connected.
No node may be killed, and both kinds of clients must be served. The nodes take their memory from the control group.
Needs root.
"""

import argparse
import base64
import json
import os
import socket
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from tools import use_python_clients
from cluster import HTTP, Cluster, Node, require
from limits import limited
from script import MIB, anonymous_bytes, flags, mebibytes, run, say

LIMIT_BYTES = 512 * MIB
KEYS, VALUE_BYTES = 256, 64 << 10
PRODUCERS, READERS_PER_NODE = 2, 3
DEAF_WATCHERS, EVENTS_EACH, EVENT_BYTES = 32, 40, 512 << 10


def etcd(node: Node, path: str, **fields: bytes) -> int:
    """Returns the length of the answer."""
    body = json.dumps({name: base64.b64encode(value).decode() for name, value in fields.items()})
    with HTTP.open(urllib.request.Request(f"http://{node.etcd}/v3/kv/{path}", body.encode()), timeout=60) as answer:
        return sum(map(len, iter(lambda: answer.read(MIB), b"")))


def read_all_keys(node: Node, until: float) -> int:
    """Returns how often it has got them. A node may refuse a read that has waited for its memory."""
    answers = 0
    while time.monotonic() < until:
        try:
            answers += etcd(node, "range", key=b"k", range_end=b"l") > KEYS * VALUE_BYTES
        except OSError:
            time.sleep(0.5)
    return answers


def stall_watcher(node: Node, key: bytes) -> socket.socket:
    """Watches a key, writes it again and again, and reads none of the events."""
    host, port = node.etcd.split(":")
    watcher = socket.create_connection((host, int(port)), timeout=60)
    body = json.dumps({"create_request": {"key": base64.b64encode(key).decode()}})
    watcher.sendall(f"POST /v3/watch HTTP/1.1\r\nHost: {host}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
    with watcher.makefile("rb") as lines:
        require(any(b'"created":true' in line for line in lines), "the watch was not created")
    for _ in range(EVENTS_EACH):
        etcd(node, "put", key=key, value=bytes(EVENT_BYTES))
    return watcher


def produce(cluster: Cluster, partitions: int, until: float) -> int:
    """Returns the bytes that were acknowledged."""
    from confluent_kafka import Producer

    value, sent, failed = os.urandom(16 << 10), 0, list[object]()
    producer = Producer(
        {
            "bootstrap.servers": cluster.bootstrap,
            "enable.idempotence": True,
            "queue.buffering.max.kbytes": 256 << 10,
            "delivery.report.only.error": True,
            "on_delivery": lambda error, _: failed.append(error),
            "log_level": 0,
        }
    )
    while time.monotonic() < until:
        try:
            producer.produce("t", value, partition=sent // 4 % partitions)
            sent += 1
        except BufferError:
            producer.poll(0.05)
    left = producer.flush(120) if all(node.running() for node in cluster.nodes) else 0
    require(not left and not failed, f"{left} records are not answered, and {len(failed)} have failed: {failed[:1]}")
    return sent * len(value)


def check(options: argparse.Namespace, scratch: Path) -> None:
    use_python_clients()
    partitions, seconds = (200, 15) if options.small else (1_000, 60)
    cluster = Cluster(options.binary, scratch, base_port=options.base_port)
    with limited(cluster, "memory", {"memory.limit_in_bytes": LIMIT_BYTES}, {"memory.max": LIMIT_BYTES}):
        with cluster, ThreadPoolExecutor(32) as pool, ExitStack() as watchers:
            cluster.cli("topic", "create", "t", "--kind", "kafka", "--partitions", partitions)
            cluster.wait_healthy()
            for key in range(KEYS):
                etcd(cluster.nodes[0], "put", key=b"k%d" % key, value=os.urandom(VALUE_BYTES))
            for key in range(DEAF_WATCHERS):
                watchers.enter_context(stall_watcher(cluster.nodes[0], b"w%d" % key))
            until = time.monotonic() + seconds
            producers = [pool.submit(produce, cluster, partitions, until) for _ in range(PRODUCERS)]
            readers = [pool.submit(read_all_keys, node, until) for node in cluster.nodes * READERS_PER_NODE]
            peaks = [0] * len(cluster.nodes)
            while not all(work.done() for work in producers + readers):
                for at, node in enumerate(cluster.nodes):
                    require(node.running(), f"node {node.id} has ended; the peaks were {mebibytes(peaks)}")
                    peaks[at] = max(peaks[at], anonymous_bytes(node.pid))
                time.sleep(0.1)
            produced, answers = (sum(work.result() for work in kind) for kind in (producers, readers))
            say(f"{partitions} partitions, {seconds} s: {produced // MIB} MiB produced, {answers} reads of 16 MiB")
            say(f"peaks of anonymous memory: {mebibytes(peaks)}")
            require(produced > LIMIT_BYTES / 4 and answers >= len(cluster.nodes), "too little was served")


if __name__ == "__main__":
    run(flags(__doc__).parse_args(), check)
