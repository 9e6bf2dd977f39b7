#!/usr/bin/env python3
"""Clients go on while one node of three is half broken.

Java's producer and consumer, librdkafka and etcd's Go client work with their default timeouts. Each fault hits a node that
leads all of their groups, and then one that leads none. Leadership must move within 5 s, or 10 s behind a narrow link, whose
queue must build up first. No client may pause for longer than its request timeout: 30 s for Kafka's, and 5 s for etcd's.
In the end nothing is lost, doubled or reordered. Needs root.
"""

import argparse
import json
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from cluster import Cluster, Node, require, wait_for
from disk import Disk, enter_own_mounts, on_disks
from faults import conclude
from raw_client import Client
from script import MIB, flags, run, say
from tools import need, use_python_clients
from verifiable import Workload
from writers import Etcdctl, Librdkafka, Writer, member_and_leader

JAVA, LIBRDKAFKA = "verified", "numbered"
PARTITIONS = 6
MOVE_S = 5
PAUSE_S = {"Java": 30, "librdkafka": 30, "etcd": 5}
# Every fault has counted by then.
LASTS_S = 12
VICTIM, BEHIND_LINK, THIRD = 1, 2, 3
DISK_BYTES = 1024 * MIB
# Too little for records and for puts.
LEFT_BYTES = 32 * MIB
# A little less than the clients write.
NARROW_BYTES_PER_S = 10_000
# Far less.
CHOKED_BYTES_PER_S = 3_000
# Lasts for as long as its `with` block, and then proves that it had an effect.
Fault = Callable[[Node, Disk], AbstractContextManager[None]]


def injected(*parts: Mapping[str, object]) -> Fault:
    @contextmanager
    def fault(node: Node, _: Disk) -> Iterator[None]:
        for part in parts:
            node.inject(**part)
        yield
        require(node.heal() > 0, f"{parts[0]} had no effect")

    return fault


def on_links(*peers: int, **how: object) -> Fault:
    return injected(*({"kind": "link", "peer": peer, "direction": "both", **how} for peer in peers))


def cut(*peers: int, **only: str) -> Fault:
    return on_links(*peers, cut=True, **only)


def require_impaired(node: Node, reason: str) -> None:
    require(node.metrics().total("polyraft_node_impaired", reason=reason), f"node {node.id} does not report {reason}")


def hanging(actor: str) -> Fault:
    """That actor of every group."""

    @contextmanager
    def fault(node: Node, _: Disk) -> Iterator[None]:
        for group in json.loads(node.http("GET", "/status"))["groups"]:
            node.inject(kind="stall_actor", actor=actor, group=group["group"], **{"for": "10m"})
        yield
        require_impaired(node, "stuck_replicas")
        node.heal()

    return fault


@contextmanager
def frozen(node: Node, disk: Disk) -> Iterator[None]:
    with disk.frozen():
        yield
        require_impaired(node, "disk_stalled")


@contextmanager
def short_of_space(node: Node, disk: Disk) -> Iterator[None]:
    disk.leave(LEFT_BYTES)
    yield
    require_impaired(node, "low_space")
    (disk.mount / "foreign").unlink()


@contextmanager
def without_listener(node: Node, _: Disk) -> Iterator[None]:
    """A crash leaves its leaderships with it, if it is back soon enough."""
    whole = node.config_file.read_text()
    node.config_file.write_text(whole.replace(f'[server.kafka]\nlisten = "{node.kafka}"\n', ""))
    node.kill()
    node.start()
    yield
    require_impaired(node, "no_listener")
    node.config_file.write_text(whole)
    node.restart()


FAULTS: dict[str, Fault] = {
    "apply-hangs": hanging("applier"),
    "batcher-hangs": hanging("batcher"),
    "group-hangs": hanging("group"),
    "state-hangs": injected({"kind": "disk", "store": "state", "stall": True}),
    "log-hangs": injected({"kind": "disk", "store": "log", "stall": True}),
    "disk-slow": injected({"kind": "disk", "store": "both", "delay": "600ms"}),
    "disk-frozen": frozen,
    "disk-full": injected({"kind": "disk", "store": "both", "full": True}),
    "disk-short": short_of_space,
    "cut-off": cut(BEHIND_LINK, THIRD),
    "sends-nothing": cut(BEHIND_LINK, THIRD, direction="out"),
    "link-broken": cut(BEHIND_LINK),
    "entries-lost": cut(BEHIND_LINK, THIRD, lane="append"),
    "calls-lost": cut(BEHIND_LINK, THIRD, lane="request"),
    "links-narrow": on_links(BEHIND_LINK, THIRD, bandwidth_bytes_per_s=NARROW_BYTES_PER_S),
    "links-choked": on_links(BEHIND_LINK, THIRD, bandwidth_bytes_per_s=CHOKED_BYTES_PER_S),
    "no-listener": without_listener,
    "clock-ahead": injected({"kind": "clock", "step": "+720h"}),
}
# Such a node stamps the time of the others.
KEEPS_LEADING = {"clock-ahead"}
# Seconds that a fault may need to begin: here, until the link's queue is long enough to delay anything.
BUILDS_UP_S = {"links-narrow": 5}
# The port of etcd stays open.
KEEPS_KEYSPACE = {"no-listener"}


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


def trial(cluster: Cluster, disk: Disk, java: Workload, writers: Mapping[str, Writer], fault: str, role: str) -> list[str]:
    """Prints one row, and returns the limits that it has passed."""
    victim = cluster.node(VICTIM)
    lead(cluster, VICTIM if role == "leader" else BEHIND_LINK)
    java.wait_progress()
    member = 0 if fault in KEEPS_KEYSPACE else member_and_leader(victim)[0]
    began = time.monotonic()
    with FAULTS[fault](victim, disk), ThreadPoolExecutor(1) as pool:
        must_move = role == "leader" and fault not in KEEPS_LEADING
        moving = pool.submit(wait_moved, victim, member, cluster.node(THIRD)) if must_move else None
        pauses = {"Java": 0.0}
        while time.monotonic() - began < LASTS_S:
            pauses["Java"] = max(pauses["Java"], java.wait_progress())
        for name, writer in writers.items():
            writer.wait_progress()
            pauses[name] = writer.longest_pause(began)
        moved = moving.result() if moving else 0.0
    cells = [fault, role, f"{moved:.1f}" if moving else "", *(f"{pause:.1f}" for pause in pauses.values())]
    say(f"| {' | '.join(cells)} |")
    late = [f"{name} paused for {pause:.1f} s" for name, pause in pauses.items() if pause > PAUSE_S[name]]
    late += [f"leadership moved after {moved:.1f} s"] if moved > MOVE_S + BUILDS_UP_S.get(fault, 0) else []
    return [f"{fault} on a {role}: {what}" for what in late]


def check(options: argparse.Namespace, folder: Path) -> None:
    need("etcdctl")
    use_python_clients()
    tables = {"balance": {"leader_delay": "1h"}}
    cluster = Cluster(options.binary, folder, base_port=options.base_port, chaos=True, tables=tables)
    with on_disks(cluster, DISK_BYTES) as disks:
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
            late = [what for fault, role in plan for what in trial(cluster, disks[VICTIM], java, writers, fault, role)]
            conclude(cluster, java)
            say(f"librdkafka's {librdkafka.finish()} records and {etcdctl.finish()} puts are stored once, in order")
            require(not late, "\n".join(late))


if __name__ == "__main__":
    parser = flags(__doc__)
    parser.add_argument("--only", action="append", choices=FAULTS, help="only this fault; may be repeated")
    arguments = parser.parse_args()
    enter_own_mounts()
    run(arguments, check)
