#!/usr/bin/env python3
"""A bad neighbour stalls no other partition and no etcd keyspace.

A small producer and etcd puts are timed alone, and then beside each neighbour. Node 1 leads both topics, and takes
the puts. `deaf`: consumers fetch and never read their sockets. `cold`: consumers read old records, which are not in
the page cache. `inflating`: producers send batches that inflate a thousandfold. The last two go as fast as they can.

The script fails if a call fails or stalls. The p99s have no verdict, because the neighbours share the nodes' cores.
"""

import argparse
import base64
import http.client
import json
import multiprocessing
import os
import random
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path

import script
from cluster import Cluster, require, wait_for
from raw_client import NONE, Client, Connection, batch, fetch_request, whole_batches
from script import MIB, say

PROBE_INTERVAL_S = 0.01
STALL_S = 1
PROCESSES = 2
INFLATED_BYTES = 8 * MIB
Neighbour = Callable[[Cluster], Iterator[int]]


def deaf(cluster: Cluster) -> Iterator[int]:
    """Like every neighbour, it yields the bytes that each step was about."""
    connections = [Connection(cluster.node(1).kafka) for _ in range(8)]
    for connection in connections:
        connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
        for _ in range(32):
            connection.send(*fetch_request("noisy", 0, 0, 8 * MIB))
    yield len(connections) * 32 * 8 * MIB
    while True:
        time.sleep(1)
        yield 0


def cold(cluster: Cluster) -> Iterator[int]:
    client = Client(cluster.bootstrap)
    [end] = client.offsets("noisy", 1)
    paths = list(cluster.node(1).records_dir.glob("*/*"))
    require(paths, "node 1 has no files of records")
    while True:
        for path in paths:
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        offset = 0
        while offset < end:
            error, records = client.fetch("noisy", 0, offset, 8 * MIB)
            require(error == NONE, f"a fetch at {offset} gives error {error}")
            offset = whole_batches(records)[-1][0].stop if records else offset
            yield len(records)


def inflating(cluster: Cluster) -> Iterator[int]:
    client, records = Client(cluster.bootstrap), batch([bytes(INFLATED_BYTES)], compressed=True)
    require(INFLATED_BYTES / len(records) >= 1000, f"the batch has {len(records)} bytes")
    while True:
        [(error, _)] = client.produce("noisy", [0], records)
        require(error == NONE, f"an inflating batch gets error {error}")
        yield INFLATED_BYTES


NEIGHBOURS: dict[str, Neighbour] = {"deaf": deaf, "cold": cold, "inflating": inflating}


@contextmanager
def beside(neighbour: Neighbour, cluster: Cluster) -> Iterator[Synchronized[int]]:
    """Runs the neighbour in other processes, which cannot hold up this interpreter. Yields the count of its bytes."""
    context = multiprocessing.get_context("fork")
    total = context.Value("q", 0)

    def work() -> None:
        for size in neighbour(cluster):
            with total.get_lock():
                total.value += size

    processes = [context.Process(target=work) for _ in range(PROCESSES)]
    for process in processes:
        process.start()
    try:
        wait_for("the neighbour to begin", lambda: total.value > 0, poll_s=0.01)
        yield total
        require(all(process.is_alive() for process in processes), "the neighbour has ended")
    finally:
        for process in processes:
            process.kill()
            process.join()


def p99_ms(call: Callable[[], None], seconds: float) -> float:
    """Calls at a fixed rate. A slow call counts for every call that it kept from starting."""
    samples, end = [], time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        call()
        took = time.monotonic() - began
        require(took < STALL_S, f"a {call.__name__} stalled for {took:.1f} s")
        samples += [took - missed * PROBE_INTERVAL_S for missed in range(max(1, int(took / PROBE_INTERVAL_S)))]
        time.sleep(max(0, PROBE_INTERVAL_S - took))
    return script.percentile(samples, 0.99) * 1000


def probe(cluster: Cluster, seconds: float) -> list[float]:
    """The p99 of the small producer, and of etcd puts."""
    client, records = Client(cluster.bootstrap), batch([bytes(100)])
    etcd = http.client.HTTPConnection(cluster.node(1).etcd, timeout=30)
    body = json.dumps({"key": base64.b64encode(b"probe").decode(), "value": base64.b64encode(bytes(100)).decode()})

    def produce() -> None:
        [(error, _)] = client.produce("quiet", [0], records)
        require(error == NONE, f"the small producer gets error {error}")

    def put() -> None:
        etcd.request("POST", "/v3/kv/put", body.encode())
        response = etcd.getresponse()
        answer = response.read()
        require(response.status == 200, f"a put gets {response.status}: {answer!r}")

    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(p99_ms, [produce, put], [seconds] * 2))


def prepare(cluster: Cluster, old_bytes: int) -> None:
    client, records = Client(cluster.bootstrap), batch([random.Random(1).randbytes(16 << 10)] * 32)
    for topic in ("quiet", "noisy"):
        client.create_topic(topic, 1, replicas=[1, 2, 3])
    wait_for(
        "node 1 to lead", lambda: all(client.leaders(t).get(0) == cluster.node(1).kafka for t in ("quiet", "noisy"))
    )
    for _ in range(old_bytes // len(records)):
        [(error, _)] = client.produce("noisy", [0], records)
        require(error == NONE, f"a write of old records gets error {error}")
    # Only synced pages can be dropped from the cache, and records are flushed every 5 s.
    time.sleep(6)


def check(options: argparse.Namespace, folder: Path) -> None:
    seconds = 4 if options.small else 20
    with Cluster(options.binary, folder, base_port=options.base_port) as cluster:
        prepare(cluster, (16 if options.small else 512) * MIB)
        # The first is slowed by the flushes of what was just written.
        alone = min(probe(cluster, seconds) for _ in range(2))
        say(f"| beside | produce p99 ms | put p99 ms | neighbour's MiB | node 1's anonymous MiB |\n{'|---' * 5}|")
        say(f"| nobody | {alone[0]:.1f} | {alone[1]:.1f} | | {script.anonymous_bytes(cluster.node(1).pid) // MIB} |")
        for name in options.only or NEIGHBOURS:
            with beside(NEIGHBOURS[name], cluster) as total:
                p99s = probe(cluster, seconds)
                memory = script.anonymous_bytes(cluster.node(1).pid)
                say(f"| {name} | {p99s[0]:.1f} | {p99s[1]:.1f} | {total.value // MIB} | {memory // MIB} |")


if __name__ == "__main__":
    parser = script.flags(__doc__)
    parser.add_argument("--only", nargs="+", choices=NEIGHBOURS)
    script.run(parser.parse_args(), check)
