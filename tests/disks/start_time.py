#!/usr/bin/env python3
"""Times a single node's start after kill -9, up to its first read: with an earlier release, and after the upgrade.

A benchmark: it fails only if a step does. The state is filled once, by the earlier release.
"""

import argparse
import base64
import os
import statistics
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "kafka"))

from cluster import Cluster, Node, wait_for
from supervised import OK, call

VALUE_BYTES = 16_000
PUTS_PER_CALL = 64
WAIT_MAX_S = 1800


def key(number: int) -> str:
    return base64.b64encode(b"key%012d" % number).decode()


def fill(node: Node, gib: float) -> None:
    value = base64.b64encode(os.urandom(VALUE_BYTES)).decode()

    def put(first: int) -> None:
        puts = [{"request_put": {"key": key(first + at), "value": value}} for at in range(PUTS_PER_CALL)]
        wait_for("a put", lambda: call(node.etcd, "/v3/kv/txn", {"success": puts})[0] == OK)

    for first in range(0, int(gib * 2**30 / VALUE_BYTES), PUTS_PER_CALL):
        put(first)


def is_served(node: Node) -> bool:
    status, text = call(node.etcd, "/v3/kv/range", {"key": key(0)})
    return status == OK and key(0) in text


def evict(node: Node) -> None:
    """Drops the stores from the page cache."""
    for store in node.data_dir.glob("*/data.mdb"):
        with store.open("rb") as file:
            os.fsync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def time_start(node: Node, is_cold: bool) -> float:
    node.kill()
    if is_cold:
        evict(node)
    node.start()
    return wait_for("the first read", lambda: is_served(node), WAIT_MAX_S, poll_s=0.01)


def report(name: str, node: Node, rounds: int) -> None:
    # This start replays what the fill has left, and warms the cache.
    time_start(node, is_cold=False)
    warm, cold = (statistics.median(time_start(node, is_cold) for _ in range(rounds)) for is_cold in (False, True))
    size = (node.data_dir / "state/data.mdb").stat().st_size / 2**30
    print(f"{name}: {warm:.2f} s warm, {cold:.2f} s cold, with a state file of {size:.1f} GiB", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--old", type=Path, required=True, help="a release from before cluster version 12")
    parser.add_argument("--gib", type=float, default=5, help="of values")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Cluster(options.old, folder, 1, kafka=None) as cluster:
        node = cluster.node(1)
        fill(node, options.gib)
        report("before", node, options.rounds)
        node.command[0] = str(options.binary.resolve())
        node.restart()
        took = wait_for("the digests", lambda: node.metrics().total("polyraft_groups_without_digest") == 0, WAIT_MAX_S)
        print(f"the digests took {took:.0f} s", flush=True)
        report("after", node, options.rounds)


if __name__ == "__main__":
    main()
