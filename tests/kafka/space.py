#!/usr/bin/env python3
"""Three nodes on small disks, of which first one and then two run short.

Beside one short disk, etcd's puts go on through every node. Beside two they are refused through every node, and
`cluster check` says so. A node starts again and again on a disk without a free byte, and once without a free inode.
An idle node whose disk hangs does not count towards a quorum. Needs root.
"""

import argparse
import json
import shutil
import time
import urllib.error
import urllib.request
from functools import partial
from pathlib import Path

from cluster import HTTP, Cluster, Failure, Node, require, wait_for
from disk import Disk, enter_own_mounts, on_disks
from script import MIB, flags, run, say

DISK_BYTES = 512 * MIB
# A node is short of space below 64 MiB.
LEFT_BYTES = 32 * MIB
STARTS = 3
IDLE_S = 8


def call(node: Node, path: str, **fields: object) -> str:
    """The refusal; empty if there is none."""
    body = json.dumps(fields).encode()
    try:
        HTTP.open(urllib.request.Request(f"http://{node.etcd}/v3/{path}", body), timeout=30).close()
    except urllib.error.HTTPError as error:
        return error.read().decode()
    return ""


def put(node: Node) -> str:
    return call(node, "kv/put", key="YQ==", value="Yg==")


def delete(node: Node) -> str:
    """A key and a lease, as the holder of a lock does."""
    lease = time.time_ns()
    return call(node, "kv/deleterange", key="YQ==") or call(node, "lease/grant", ID=lease, TTL=60) or call(node, "lease/revoke", ID=lease)


def reports_low_space(node: Node, wanted: bool) -> bool:
    return node.metrics().total("polyraft_node_impaired", reason="low_space") == wanted


def verdict(cluster: Cluster, *arguments: object) -> str:
    try:
        return cluster.cli("cluster", "check", *arguments)
    except Failure as failure:
        return str(failure)


def is_needed_for_space(cluster: Cluster, node_id: int) -> bool:
    return "would refuse writes, with full disks" in verdict(cluster, "--without", node_id)


def wait_idle(node: Node) -> None:
    """A write that follows the start would meet a stall by itself."""

    def is_idle() -> bool:
        before = node.metrics()
        time.sleep(IDLE_S)
        return not node.metrics().since(before).total("polyraft_log_commit_duration_seconds_count")

    wait_for(f"node {node.id} to be idle", is_idle, 120)


def check_idle_stall(cluster: Cluster, disk_of_third: Disk) -> None:
    def may_stop_second() -> bool:
        return verdict(cluster, "--without", 2).startswith("safe")

    wait_for("the second node to be spare", may_stop_second)
    wait_idle(cluster.node(3))
    with disk_of_third.frozen():
        took = wait_for("the stall to count", lambda: not may_stop_second(), 40, poll_s=0.5)
    wait_for("the stall to end", may_stop_second)
    say(f"an idle node whose disk hangs has counted for {took:.0f} s")


def check(options: argparse.Namespace, scratch: Path) -> None:
    cluster = Cluster(options.binary, scratch, base_port=options.base_port, kafka=None)
    with on_disks(cluster, DISK_BYTES) as disks:
        cluster.wait_healthy()
        check_idle_stall(cluster, disks[3])
        for node in cluster.nodes:
            disks[node.id].leave(LEFT_BYTES)
            wait_for(f"node {node.id} to be short of space", partial(reports_low_space, node, True))
            wait_for("puts through all nodes", lambda: not any(map(put, cluster.nodes)), 30)
            refusals = [put(each) for each in cluster.nodes * 20]
            require(refusals.count("") >= 55, f"beside one short disk: {set(refusals)}")
            other = node.id % len(cluster.nodes) + 1
            wait_for("a refusal to stop another node", partial(is_needed_for_space, cluster, other))
            (disks[node.id].mount / "foreign").unlink()
            wait_for(f"node {node.id} to have space", partial(reports_low_space, node, False))
        say("beside one short disk, puts go on through every node")

        for node in cluster.nodes[:2]:
            disks[node.id].leave(LEFT_BYTES)
        wait_for("refusals", lambda: all("database space exceeded" in put(each) for each in cluster.nodes), 30)
        # A short leader refuses puts by its own measure, up to a second before its heartbeats say so.
        wait_for("the verdict", lambda: "takes no writes" in verdict(cluster), 5)
        (disks[2].mount / "foreign").unlink()
        wait_for("puts through all nodes", lambda: not any(map(put, cluster.nodes)), 30)
        say("beside two, they are refused through every node until one has space again")

        full = cluster.node(1)
        for _ in range(STARTS):
            full.kill()
            disks[1].fill()
            full.start()
            wait_for("a put through the full node", lambda: not put(full), 60)
            wait_for("deletions through the full node", lambda: not delete(full), 15)
        (disks[1].mount / "foreign").unlink()
        cluster.wait_healthy()
        say(f"a node has started {STARTS} times on a full disk, and has served")

        full.kill()
        taken = disks[1].take_inodes()
        full.start()
        wait_for("a put through the node without inodes", lambda: not put(full), 60)
        shutil.rmtree(taken)
        cluster.wait_healthy()


if __name__ == "__main__":
    arguments = flags(__doc__).parse_args()
    enter_own_mounts()
    run(arguments, check)
