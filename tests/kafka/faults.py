#!/usr/bin/env python3
"""Every acknowledged record is read once, in order, at its offset, whatever happens to the nodes.

`cycles`: Kafka's VerifiableProducer and a group of three VerifiableConsumers work on four nodes. Each cycle has one
fault, and ends when every partition has a new record that is acknowledged, read and committed. history.py judges
what the group saw, and a full read in the end. Needs root, for disks whose power can be cut.

`backup`: a backup under that load is restored into a new cluster, where the group goes on.
"""

import argparse
import random
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import script
from cluster import Cluster, Node, require
from disk import Disk, enter_own_mounts, on_disks
from history import by_partition, judge, judge_log
from raw_client import Client
from script import say
from verifiable import GROUP, Workload

TOPIC = "verified"
PARTITIONS = 6
# Files roll often, and a replica that was away for seconds needs a snapshot.
TOPIC_SETTINGS = {"segment.ms": 20_000}
TABLES: dict[str, dict[str, object]] = {"limits": {"catch_up_entries": 100}, "balance": {"leader_delay": "5s"}}
DISK_BYTES = 2 << 30


class Faults:
    """Each public method makes one fault, ends it, and returns what it hit."""

    def __init__(self, cluster: Cluster, disks: dict[int, Disk], workload: Workload, chance: random.Random) -> None:
        self.cluster, self.disks, self.workload, self.chance = cluster, disks, workload, chance

    def kill(self) -> str:
        return self._crash(self._some(1), power=False)

    def kill_several(self) -> str:
        return self._crash(self._some(self.chance.randint(2, len(self.cluster.nodes))), power=False)

    def power_cut(self) -> str:
        return self._crash(self._some(self.chance.randint(1, 2)), power=True)

    def power_cut_all(self) -> str:
        return self._crash(self.cluster.nodes, power=True)

    def isolate(self) -> str:
        """Clients still reach the node."""
        [node] = self._some(1)
        direction = self.chance.choice(["both", "both", "in", "out"])
        self._cut([(node, peer) for peer in self.cluster.nodes if peer != node], direction, direction == "both")
        return f"node {node.id}, {direction}"

    def split(self) -> str:
        half = self._some(2)
        self._cut([(node, peer) for node in half for peer in self.cluster.nodes if peer not in half], "both", False)
        return f"nodes {ids(half)} from the others"

    def move_partition(self) -> str:
        self.cluster.wait_healthy()
        topic = self.cluster.describe(TOPIC)
        partition = self.chance.choice(topic["partitions"])
        leaving = partition["leader"] or partition["voters"][0]
        if self.chance.random() < 0.5:
            leaving = self.chance.choice(partition["voters"])
        nodes = ids([node for node in self.cluster.nodes if node.id != leaving])
        name = f"{topic['group_prefix']}{partition['index']}"
        self.cluster.cli("keyspace", "move", name, "--nodes", nodes, "--timeout", "90s")
        return f"partition {partition['index']} off node {leaving}"

    def move_leader(self) -> str:
        self.cluster.wait_healthy()
        partition = self.chance.choice(self.cluster.describe(TOPIC)["partitions"])
        to = self.chance.choice([voter for voter in partition["voters"] if voter != partition["leader"]])
        self.cluster.cli(
            "topic", "move-leader", TOPIC, "--partition", partition["index"], "--to", to, "--timeout", "90s"
        )
        return f"partition {partition['index']} to node {to}"

    def replace_consumer(self) -> str:
        """The group rebalances while a node dies, which may be its coordinator."""
        consumer, kill = self.chance.choice(self.workload.consumers), self.chance.random() < 0.5
        self.workload.stop(consumer, kill)
        self.workload.start_consumer()
        return f"{consumer.name} {'killed' if kill else 'left'}, {self.kill()}"

    def _some(self, count: int) -> list[Node]:
        return self.chance.sample(self.cluster.nodes, count)

    def _crash(self, nodes: Sequence[Node], power: bool) -> str:
        disks = [self.disks[node.id] for node in nodes if power]
        for disk in disks:
            disk.cut()
        for node in nodes:
            node.kill()
        for disk in disks:
            disk.restore()
        self._last(majority_is_left=len(nodes) == 1, shortest_s=0)
        self.cluster.start()
        return f"nodes {ids(nodes)}"

    def _cut(self, links: Sequence[tuple[Node, Node]], direction: str, majority_is_left: bool) -> None:
        for node, peer in links:
            node.inject(kind="link", peer=peer.id, direction=direction, cut=True)
        self._last(majority_is_left, shortest_s=0.7)
        require(sum(node.heal() for node in self.cluster.nodes) > 0, "the cut links dropped no frame")

    def _last(self, majority_is_left: bool, shortest_s: float) -> None:
        """Lets a fault last, shorter or longer than an election. At times the others must serve meanwhile."""
        time.sleep(self.chance.uniform(shortest_s, 2.5))
        if majority_is_left and self.chance.random() < 0.5:
            self.workload.wait_progress()


KINDS: dict[str, Callable[[Faults], str]] = {
    name: method for name, method in vars(Faults).items() if not name.startswith("_")
}


def ids(nodes: Sequence[Node]) -> str:
    return ",".join(str(node.id) for node in nodes)


def cycles(options: argparse.Namespace, folder: Path) -> None:
    kinds, chance = options.only or list(KINDS), random.Random(options.seed)
    count = options.cycles or (len(kinds) if options.small else 200)
    # Every kind has its turn before any comes again.
    plan = [kind for _ in range(count) for kind in chance.sample(kinds, len(kinds))][:count]
    wrapper = ["eatmydata"] if options.without_syncs else []
    cluster = Cluster(
        options.binary, folder, 4, base_port=options.base_port, chaos=True, tables=TABLES, wrapper=wrapper
    )
    with on_disks(cluster, DISK_BYTES) as disks, Workload(folder, cluster.bootstrap, TOPIC, PARTITIONS) as workload:
        begin(cluster, workload, options.small)
        faults, recoveries, began = Faults(cluster, disks, workload, chance), [], time.monotonic()
        for number, kind in enumerate(plan, 1):
            print(f"{time.strftime('%X')} cycle {number}: {kind}", end="", flush=True)
            print(f", {KINDS[kind](faults)}", end="", flush=True)
            recoveries.append(workload.wait_progress())
            say(f"; progress after {recoveries[-1]:.1f} s")
            for node in cluster.nodes:
                require(node.running(), f"node {node.id} has ended by itself:\n{node.log_tail()}")
        say(f"{count} cycles of seed {options.seed} in {time.monotonic() - began:.0f} s")
        median = script.percentile(recoveries, 0.5)
        say(f"progress after a fault's end: median {median:.1f} s, longest {max(recoveries):.1f} s")
        conclude(cluster, workload)
        cluster.wait_healthy()
        say(cluster.cli("cluster", "compare").strip().splitlines()[-1])


def begin(cluster: Cluster, workload: Workload, small: bool) -> None:
    Client(cluster.bootstrap).create_topic(TOPIC, PARTITIONS, TOPIC_SETTINGS)
    workload.start_producer(rate=100 if small else 500)
    for _ in range(2 if small else 3):
        workload.start_consumer()
    workload.wait_progress(timeout_s=180)


def conclude(cluster: Cluster, workload: Workload) -> None:
    workload.finish()
    client, history = Client(cluster.bootstrap), workload.history
    ends = client.offsets(TOPIC, PARTITIONS)
    log = workload.read_all(sum(ends))
    reads = sum(len(assignment.records) for assignment in history.assignments)
    say(f"{len(history.acknowledged)} records acknowledged, {len(log)} in the log")
    say(f"the group read {reads} in {len(history.assignments)} assignments")
    require_none(judge(history, log))
    committed = client.committed(GROUP, TOPIC, PARTITIONS)
    require(committed == ends, f"the group's offsets are {committed}, not {ends}")


def require_none(findings: Iterable[str]) -> None:
    listed = list(findings)
    first_of_each_kind = {finding.split(":")[0]: finding for finding in reversed(listed)}
    require(not listed, f"{len(listed)} broken promises, among them:\n" + "\n".join(first_of_each_kind.values()))


def backup(options: argparse.Namespace, folder: Path) -> None:
    with (
        Cluster(options.binary, folder / "old", base_port=options.base_port) as cluster,
        Workload(cluster.folder, cluster.bootstrap, TOPIC, PARTITIONS) as old,
    ):
        begin(cluster, old, options.small)
        time.sleep(2 if options.small else 30)
        old.wait_progress()
        acknowledged, committed = old.acknowledged.copy(), old.committed.copy()
        say(cluster.cli("cluster", "backup", folder / "backups").strip())
        old.wait_progress()
        conclude(cluster, old)
    with (
        Cluster(options.binary, folder / "new", base_port=options.base_port) as cluster,
        Workload(cluster.folder, cluster.bootstrap, TOPIC, PARTITIONS) as new,
    ):
        say(cluster.cli("cluster", "restore", folder / "backups").strip().splitlines()[-1])
        cluster.wait_healthy()
        client = Client(cluster.bootstrap)
        ends, offsets = client.offsets(TOPIC, PARTITIONS), client.committed(GROUP, TOPIC, PARTITIONS)
        say(f"restored: partitions end at {ends}, the group is at {offsets}")
        for at in range(PARTITIONS):
            require(ends[at] >= acknowledged[at], f"partition {at} had {acknowledged[at]} records before the backup")
            require(committed[at] <= offsets[at] <= old.committed[at], f"the group was at {committed[at]} in {at}")
        new.history.acknowledged = [each for each in old.history.acknowledged if each.offset < ends[each.partition]]
        go_on(client, new, ends, offsets)


def go_on(client: Client, workload: Workload, ends: list[int], offsets: list[int]) -> None:
    """A new producer and the old group work on the restored topic."""
    workload.start_producer(rate=200, prefix=1)
    require(all(offset <= end for end, offset in zip(ends, offsets)), f"offsets {offsets} are beyond the ends {ends}")
    workload.start_consumer()
    workload.wait_progress(timeout_s=180)
    workload.finish()
    log = workload.read_all(len(workload.history.acknowledged))
    require_none(judge_log(workload.history, log, ends))
    read_ends = {record.partition: record.offset + 1 for record in log}
    require(read_ends == dict(enumerate(client.offsets(TOPIC, PARTITIONS))), "the log has unacknowledged records")
    read = [record for assignment in workload.history.assignments for record in assignment.records]
    for records in by_partition(read):
        at = records[0].partition
        expected = [record for record in log if record.partition == at][offsets[at] :]
        require(records == expected, f"the group did not read partition {at} from {offsets[at]} to its end")
    say(f"{sum(ends)} restored and {len(log) - sum(ends)} new records are in order; the group went on at its offsets")


if __name__ == "__main__":
    parser = script.flags(__doc__)
    parser.add_argument("mode", nargs="?", choices=["cycles", "backup"], default="cycles")
    parser.add_argument("--cycles", type=int, help="default: 200, or with --small one of each kind")
    parser.add_argument("--seed", type=int, default=1, help="of the faults' order, victims and lengths")
    parser.add_argument("--only", action="append", choices=KINDS, help="only this kind of fault; may be repeated")
    parser.add_argument(
        "--without-syncs", action="store_true", help="the control: under eatmydata, power cuts must fail"
    )
    arguments = parser.parse_args()
    if arguments.mode == "cycles":
        enter_own_mounts()
    script.run(arguments, cycles if arguments.mode == "cycles" else backup)
