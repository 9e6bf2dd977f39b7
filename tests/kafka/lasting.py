#!/usr/bin/env python3
"""Clients go on while one node of three is half broken.

Java's producer and consumer, librdkafka and etcd's Go client work with their default timeouts. Each fault hits a node that
leads all of their groups, and then one that leads none. Leadership must move within 5 s, and no client may pause for longer
than Kafka's request timeout of 30 s. In the end nothing is lost, doubled or reordered.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from checks.rig import use_python_clients
from cluster import Cluster, Node, require, wait_for
from faults import conclude
from raw_client import Client
from script import flags, run, say
from tools import need
from verifiable import Workload
from writers import Etcdctl, Librdkafka, Writer, member_and_leader

JAVA, LIBRDKAFKA = "verified", "numbered"
PARTITIONS = 6
MOVE_S, PAUSE_S = 5, 30
# Every fault has counted by then.
LASTS_S = 12
VICTIM, BEHIND_LINK, THIRD = 1, 2, 3
FAULTS: dict[str, list[dict[str, object]]] = {
    "state-hangs": [{"kind": "disk", "store": "state", "stall": True}],
    "log-hangs": [{"kind": "disk", "store": "log", "stall": True}],
    "disk-full": [{"kind": "disk", "store": "both", "full": True}],
    "cut-off": [{"kind": "link", "peer": peer, "direction": "both", "cut": True} for peer in (BEHIND_LINK, THIRD)],
    "link-broken": [{"kind": "link", "peer": BEHIND_LINK, "direction": "both", "cut": True}],
    "clock-ahead": [{"kind": "clock", "step": "+720h"}],
}
# Such a node stamps the time of the others.
KEEPS_LEADING = {"clock-ahead"}


def lead(cluster: Cluster, node: int) -> None:
    cluster.wait_healthy()
    Etcdctl(cluster).move_leader(cluster.node(node))
    for topic in (JAVA, LIBRDKAFKA):
        for partition in range(PARTITIONS):
            cluster.cli("topic", "move-leader", topic, "--partition", partition, "--to", node)


def wait_moved(victim: Node, member: int, observer: Node) -> float:
    client = Client(observer.kafka)

    def has_moved() -> bool:
        leaders = [address for topic in (JAVA, LIBRDKAFKA) for address in client.leaders(topic).values()]
        return len(leaders) == 2 * PARTITIONS and victim.kafka not in leaders and member_and_leader(observer)[1] not in (0, member)

    return wait_for("other leaders", has_moved)


def trial(cluster: Cluster, java: Workload, writers: Mapping[str, Writer], fault: str, role: str) -> list[str]:
    """Prints one row, and returns the limits that it has passed."""
    victim = cluster.node(VICTIM)
    lead(cluster, VICTIM if role == "leader" else BEHIND_LINK)
    java.wait_progress()
    member, _ = member_and_leader(victim)
    began = time.monotonic()
    for part in FAULTS[fault]:
        victim.inject(**part)
    with ThreadPoolExecutor(1) as pool:
        must_move = role == "leader" and fault not in KEEPS_LEADING
        moving = pool.submit(wait_moved, victim, member, cluster.node(THIRD)) if must_move else None
        pauses = {"Java": 0.0}
        while time.monotonic() - began < LASTS_S:
            pauses["Java"] = max(pauses["Java"], java.wait_progress())
        for name, writer in writers.items():
            writer.wait_progress()
            pauses[name] = writer.longest_pause(began)
        moved = moving.result() if moving else 0.0
    require(victim.heal() > 0, f"{fault} had no effect")
    cells = [fault, role, f"{moved:.1f}" if moving else "", *(f"{pause:.1f}" for pause in pauses.values())]
    say(f"| {' | '.join(cells)} |")
    late = [f"{name} paused for {pause:.1f} s" for name, pause in pauses.items() if pause > PAUSE_S]
    late += [f"leadership moved after {moved:.1f} s"] if moved > MOVE_S else []
    return [f"{fault} on a {role}: {what}" for what in late]


def check(options: argparse.Namespace, folder: Path) -> None:
    need("etcdctl")
    use_python_clients()
    tables = {"balance": {"leader_delay": "1h"}}
    with Cluster(options.binary, folder, base_port=options.base_port, chaos=True, tables=tables) as cluster:
        for topic in (JAVA, LIBRDKAFKA):
            Client(cluster.bootstrap).create_topic(topic, PARTITIONS)
        with (
            Workload(folder, cluster.bootstrap, JAVA, PARTITIONS, is_impatient=False) as java,
            Librdkafka(cluster, LIBRDKAFKA, PARTITIONS, rounds_per_s=20) as librdkafka,
            Etcdctl(cluster) as etcdctl,
        ):
            java.start_producer(rate=100)
            java.start_consumer()
            java.wait_progress(timeout_s=180)
            writers = {"librdkafka": librdkafka, "etcd": etcdctl}
            say(f"| fault | on a | leaders moved, s | longest pause of Java, s | {' | '.join(writers)} |")
            plan = [(fault, role) for fault in options.only or FAULTS for role in ("leader", "follower")]
            late = [what for fault, role in plan for what in trial(cluster, java, writers, fault, role)]
            conclude(cluster, java)
            say(f"librdkafka's {librdkafka.finish()} records and {etcdctl.finish()} puts are stored once, in order")
            require(not late, "\n".join(late))


if __name__ == "__main__":
    parser = flags(__doc__)
    parser.add_argument("--only", action="append", choices=FAULTS, help="only this fault; may be repeated")
    run(parser.parse_args(), check)
