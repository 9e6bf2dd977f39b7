#!/usr/bin/env python3
"""A steady load disturbs nothing: no election, no error, heartbeats on time.

Kafka's producer performance test, with its defaults, sends records of 1,024 bytes at 10,000 a second to three nodes:
100,000 records, then five minutes of them.
"""

import argparse
import re
import subprocess
from pathlib import Path

import script
from cluster import Cluster, Metrics, require, wait_for
from raw_client import Client
from script import say
from tools import java_tool

PARTITIONS = 3
RECORD_BYTES = 1024
# The profile `lan` has a heartbeat every 0.1 s, and an election after 1 s without one.
HEARTBEAT_P99_S = 0.15
HEARTBEAT_MAX_S = 0.5
MUST_NOT_RISE = (
    "polyraft_elections_started_total",
    "polyraft_term_changes_total",
    "polyraft_in_sync_changes_total",
    "polyraft_actor_down_total",
    "polyraft_kafka_errors_total",
    "polyraft_kafka_connections_closed_total",
)


def check(options: argparse.Namespace, folder: Path) -> None:
    runs = [(10_000, 1000)] if options.small else [(100_000, 10_000), (options.seconds * 10_000, 10_000)]
    tables = {"balance": {"leader_delay": "2s"}}
    with Cluster(options.binary, folder, base_port=options.base_port, tables=tables) as cluster:
        client = Client(cluster.bootstrap)
        for records, rate in runs:
            topic = f"steady-{records}"
            client.create_topic(topic, PARTITIONS, {"retention.bytes": 256 * script.MIB})
            settle(cluster)
            before = [node.metrics() for node in cluster.nodes]
            produce(cluster, topic, records, rate, options.small)
            gained = [node.metrics().since(earlier) for node, earlier in zip(cluster.nodes, before)]
            judge(gained, options.small)
            stored = sum(client.offsets(topic, PARTITIONS))
            require(stored == records, f"the topic has {stored} records, not {records}")
            say(f"  anonymous memory: {script.mebibytes(script.anonymous_bytes(node.pid) for node in cluster.nodes)}")
            client.delete_topic(topic)


def settle(cluster: Cluster) -> None:
    """Waits until the balancer has no leader left to move, since that would count as an election."""
    cluster.wait_healthy()
    cluster.cli("balance", "--apply")
    unsettled = ("polyraft_groups_off_preferred_leader", "polyraft_groups_without_leader")
    wait_for(
        "every group to have its preferred leader",
        lambda: not any(node.metrics().total(name) for node in cluster.nodes for name in unsettled),
        poll_s=1,
    )


def produce(cluster: Cluster, topic: str, records: int, rate: int, small: bool) -> None:
    arguments = f"--topic {topic} --num-records {records} --record-size {RECORD_BYTES} --throughput {rate}"
    arguments += f" --bootstrap-server {cluster.bootstrap} --print-metrics"
    command = java_tool("ProducerPerformance", arguments.split(), jvm=["-Xmx512m"])
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=2 * records / rate + 180)
    summary = re.search(r"^(\d+) records sent, ([\d.]+) records/sec.* 99\.9th.*", done.stdout, re.MULTILINE)
    require(done.returncode == 0 and summary, f"the producer failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    assert summary
    say(summary[0])
    require(not done.stderr.strip(), f"the producer warned:\n{done.stderr[:2000]}")
    for name in ("record-error-total", "record-retry-total"):
        count = re.search(rf"^producer-metrics:{name}:.*: ([\d.]+)$", done.stdout, re.MULTILINE)
        require(count and float(count[1]) == 0, f"the producer's {name} is {count and count[1]}")
    require(int(summary[1]) == records, f"{summary[1]} records were sent, not {records}")
    require(small or float(summary[2]) >= 0.95 * rate, f"{summary[2]} records a second are below 95 % of {rate}")


def judge(gained: list[Metrics], small: bool) -> None:
    p99, longest = (max(heartbeat_bound(metrics, share) for metrics in gained) for share in (0.99, 1))
    say(f"  between two heartbeats: 99 % within {p99 * 1000:g} ms, all within {longest * 1000:g} ms")
    say(f"  processor seconds: {[metrics.total('polyraft_process_cpu_seconds_total') for metrics in gained]}")
    for name in MUST_NOT_RISE:
        rises = [metrics.total(name) for metrics in gained]
        require(not any(rises), f"{name} rose by {rises}")
    say("  no election, no error, no replica out of sync")
    require(small or p99 <= HEARTBEAT_P99_S, f"over 1 % of the heartbeats took longer than {HEARTBEAT_P99_S} s")
    require(longest <= (1 if small else HEARTBEAT_MAX_S), "a heartbeat was late")


def heartbeat_bound(gained: Metrics, share: float) -> float:
    """The upper edge of the histogram's bucket that has this share of the intervals at or below it."""
    name = "polyraft_heartbeat_interval_seconds"
    count = gained.total(f"{name}_count")
    require(count > 0, "no heartbeat arrived")
    edges = {key.split('le="')[1].split('"')[0] for key in gained if key.startswith(f"{name}_bucket")}
    return min(float(edge) for edge in edges if gained.total(f"{name}_bucket", le=edge) >= share * count)


if __name__ == "__main__":
    parser = script.flags(__doc__)
    parser.add_argument("--seconds", type=int, default=300, help="of the long run")
    script.run(parser.parse_args(), check)
