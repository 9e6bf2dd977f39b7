#!/usr/bin/env python3
"""10,000 idle partitions on three nodes take under 5 % of a core on each node.

It is measured while they are empty, and again after each has had a record.
"""

import argparse
import time
from pathlib import Path

import script
from cluster import Cluster, require, wait_for
from raw_client import NONE, Client, batch, by_leader
from script import say

TOPIC = "idle"
CORE_SHARE_MAX = 0.05
PARTITIONS_PER_REQUEST = 200


def check(options: argparse.Namespace, folder: Path) -> None:
    partitions = options.partitions or (100 if options.small else 10_000)
    with Cluster(options.binary, folder, base_port=options.base_port) as cluster:
        client = Client(cluster.bootstrap)
        say(f"without partitions: anonymous memory {memory(cluster)}")
        began = time.monotonic()
        client.create_topic(TOPIC, partitions)
        say(f"{partitions} partitions answer {time.monotonic() - began:.1f} s after CreateTopics")
        empty = measure(cluster, "empty", options.small)
        began = time.monotonic()
        repeated = write_to_each(client, partitions)
        say(f"each has a record after {time.monotonic() - began:.1f} s; {repeated} had to be sent again")
        require(min(client.offsets(TOPIC, partitions)) >= 1, "a partition lacks its record")
        written = measure(cluster, "with a record each", options.small)
        # A debug build takes several times as long for its ticks and heartbeats.
        limit = CORE_SHARE_MAX * (4 if options.small else 1)
        require(max(empty, written) < limit, f"a node took over {limit:.0%} of a core")


def write_to_each(client: Client, partitions: int) -> int:
    """Returns how many records were refused at first."""
    records, left, refused = batch([b"x" * 100]), set(range(partitions)), []

    def write() -> bool:
        leaders = {partition: address for partition, address in client.leaders(TOPIC).items() if partition in left}
        for led in by_leader(leaders).values():
            for at in range(0, len(led), PARTITIONS_PER_REQUEST):
                some = led[at : at + PARTITIONS_PER_REQUEST]
                for partition, (error, _) in zip(some, client.produce(TOPIC, some, records)):
                    if error == NONE:
                        left.remove(partition)
                    else:
                        refused.append(partition)
        return not left

    wait_for("a record in each partition", write, timeout_s=300)
    return len(refused)


def measure(cluster: Cluster, title: str, small: bool) -> float:
    """Returns the largest share of a core that a node took. The full span includes a plan of the balancer."""
    settle_s, span_s = (6, 5) if small else (30, 60)
    cluster.wait_healthy()
    time.sleep(settle_s)
    before = [script.cpu_seconds(node.pid) for node in cluster.nodes]
    time.sleep(span_s)
    shares = [(script.cpu_seconds(node.pid) - earlier) / span_s for node, earlier in zip(cluster.nodes, before)]
    metrics = [node.metrics() for node in cluster.nodes]
    say(f"{title}: {', '.join(f'{share:.1%}' for share in shares)} of a core over {span_s} s")
    say(f"  anonymous memory {memory(cluster)}")
    say(f"  disk {script.mebibytes(script.disk_bytes(node.data_dir) for node in cluster.nodes)}")
    for what, name in (("awake groups", "polyraft_awake_groups"), ("open files", "polyraft_process_open_fds")):
        say(f"  {what} {', '.join(f'{each.total(name):.0f}' for each in metrics)}")
    return max(shares)


def memory(cluster: Cluster) -> str:
    return script.mebibytes(script.anonymous_bytes(node.pid) for node in cluster.nodes)


if __name__ == "__main__":
    parser = script.flags(__doc__)
    parser.add_argument("--partitions", type=int)
    script.run(parser.parse_args(), check)
