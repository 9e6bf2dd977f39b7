#!/usr/bin/env python3
"""Three nodes with a tenth of a core each, under writes to 200 partitions.

Every partition must commit in each period, and elections must die down: in the last period, fewer begin than a tenth of the
groups. Needs root, and a release build.
"""

import argparse
import time
from pathlib import Path

from tools import use_python_clients
from cluster import Cluster, require
from limits import limited
from raw_client import Client
from script import flags, run, say
from writers import Librdkafka

PARTITIONS = 200
PERIODS, PERIOD_S = 6, 30
QUOTA_US, INTERVAL_US = 10_000, 100_000


def elections(cluster: Cluster) -> int:
    return int(sum(node.metrics().total("polyraft_elections_started_total") for node in cluster.nodes))


def throttle(group: Path) -> None:
    if (group / "cpu.max").exists():
        (group / "cpu.max").write_text(f"{QUOTA_US} {INTERVAL_US}")
    else:
        (group / "cpu.cfs_period_us").write_text(str(INTERVAL_US))
        (group / "cpu.cfs_quota_us").write_text(str(QUOTA_US))


def throttled_intervals(group: Path) -> int:
    return int(dict(line.split() for line in (group / "cpu.stat").read_text().splitlines())["nr_throttled"])


def check(options: argparse.Namespace, scratch: Path) -> None:
    use_python_clients()
    cluster = Cluster(options.binary, scratch, base_port=options.base_port)
    with limited(cluster, "cpu", {"cpu.cfs_quota_us": -1}, {"cpu.max": "max"}) as groups, cluster:
        Client(cluster.bootstrap).create_topic("t", PARTITIONS)
        with Librdkafka(cluster, "t", PARTITIONS, rounds_per_s=options.rate) as producer:
            counts = [elections(cluster)]
            for group in groups:
                throttle(group)
            for _ in range(PERIODS // 3 if options.small else PERIODS):
                began, before = time.monotonic(), sum(map(len, producer.times))
                time.sleep(PERIOD_S)
                counts.append(elections(cluster))
                pause, records = producer.longest_pause(began), sum(map(len, producer.times)) - before
                say(f"{records} records, {counts[-1] - counts[-2]} elections; a partition paused for {pause:.1f} s")
                require(pause < PERIOD_S, "a partition has committed nothing")
            hits = [throttled_intervals(group) for group in groups]
            require(all(hits), f"the nodes were throttled in {hits} intervals")
            say(f"the nodes were throttled in {hits} intervals; {producer.finish()} records are stored once, in order")
            require(counts[-1] - counts[-2] < PARTITIONS / 10, "the elections go on")


if __name__ == "__main__":
    parser = flags(__doc__)
    parser.add_argument("--rate", type=float, default=10, help="records a second for each partition")
    run(parser.parse_args(), check)
