"""A cluster that is filled once and saved, so that each trial starts from a sound copy."""

import os
import shutil
from collections.abc import Sequence
from pathlib import Path
from random import Random

from cluster import Node, require
from damage import BlockHistory
from ledger import KEYSPACES, PARTITIONS, TOPIC, VALUE, Ledger, value
from raw_client import batch
from supervised import SupervisedCluster, replicas

ROUNDS = 9
KEYS = [f"key{number:04}" for number in range(600)]
PUTS_PER_ROUND = 80
# Small values share a leaf, and the largest take overflow pages.
VALUE_BYTES = [40] * 12 + [400] * 7 + [9000]
RECORDS_PER_ROUND = 12
# By partition. The first one fills more than a segment.
RECORD_BYTES = (12_000, 1_200)


def copy_data(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("reserve", "stale-*"))


def written_bytes(path: Path) -> bytes:
    """Without its holes. A damaged free list can make LMDB write a page terabytes behind the others."""
    parts, at = list[bytes](), 0
    with path.open("rb", buffering=0) as file:
        while True:
            try:
                start = file.seek(at, os.SEEK_DATA)
            except OSError:
                return b"".join(parts)
            at = file.seek(start, os.SEEK_HOLE)
            parts.append(os.pread(file.fileno(), at - start, start))


def has_flushed(node: Node, values: Sequence[bytes]) -> bool:
    try:
        state = written_bytes(node.data_dir / "state" / "data.mdb")
    except FileNotFoundError:
        return False
    return all(each in state for each in values)


class Baseline:
    def __init__(self, cluster: SupervisedCluster, seed: int) -> None:
        self.cluster = cluster
        self.seed = seed
        self.ledger = Ledger()
        self.history = BlockHistory(cluster.victim.data_dir)
        self._random = Random(seed)
        self._rounds = 0
        for node in cluster.nodes:
            shutil.rmtree(node.data_dir, ignore_errors=True)
        with cluster.supervised():
            cluster.wait_whole()
            self.version = cluster.wait_newest_version()
            self._create_groups()
            for number in range(ROUNDS):
                if number == ROUNDS // 3:
                    # Gives `identity` an older content, and `starts` a second line.
                    cluster.restart_victim()
                    cluster.wait_whole()
                self._write_round()
            self._save()

    def restore(self) -> None:
        for node in self.cluster.nodes:
            copy_data(node.data_dir.with_suffix(".saved"), node.data_dir)

    def extend(self) -> None:
        """Writes one more round, which changes the layout of the files."""
        self.restore()
        with self.cluster.supervised():
            self.cluster.wait_whole()
            self._write_round()
            self._save()

    def back_up(self) -> set[bytes] | None:
        """Takes a backup through the victim. Returns its values if it is complete."""
        folder = self.cluster.folder / "backup"
        shutil.rmtree(folder, ignore_errors=True)
        if self.cluster.command("cluster", "backup", folder, through=self.cluster.victim):
            return None
        return {found for file in folder.glob("*/*.chunks") for found in VALUE.findall(file.read_bytes())}

    def _create_groups(self) -> None:
        kafka = ("--kind", "kafka", "--voters", 3, "--partitions")
        self.cluster.cli("keyspace", "create", KEYSPACES[1])
        self.cluster.cli("topic", "create", TOPIC, *kafka, len(PARTITIONS), "--set", f"segment.bytes={1 << 20}")
        self.cluster.cli("topic", "create", "idle", *kafka, 4)
        self.cluster.wait_whole()

    def _write_round(self) -> None:
        cluster, random = self.cluster, self._random
        self._rounds += 1
        for partition in PARTITIONS:
            names = (f"{TOPIC}/{partition}/{self._rounds}/{number}" for number in range(RECORDS_PER_ROUND))
            records = batch([value(name, RECORD_BYTES[partition]) for name in names])
            cluster.insist("a produce", lambda: self.ledger.produce(cluster.nodes, partition, records))
        written = []
        for keyspace in KEYSPACES:
            keys = random.sample(KEYS, PUTS_PER_ROUND)
            pairs = {key: value(f"{keyspace}/{key}/{self._rounds}", random.choice(VALUE_BYTES)) for key in keys}
            cluster.insist("a put", lambda: self.ledger.put(cluster.others[0], keyspace, pairs))
            written.append(pairs[keys[0]])
        # Small appends to a segment wait seconds for their flush. A backup ends that wait on the leader.
        if self._rounds % 4 == 0:
            cluster.let_victim_lead()
            self.back_up()
        cluster.insist("a flush", lambda: has_flushed(cluster.victim, written))
        with cluster.victim_paused():
            self.history.record()

    def _save(self) -> None:
        """Also the control: without a fault, the checks of a trial must find nothing."""
        cluster = self.cluster

        def is_served() -> bool:
            keys, records = self.ledger.read_keys(cluster.victim), self.ledger.read_records(cluster.nodes)
            require(not keys.wrong + records.wrong, f"wrong without a fault: {keys.wrong + records.wrong}")
            return not keys.errors + records.errors

        cluster.wait_whole()
        # The backup then flushes all of its segments.
        cluster.let_victim_lead()
        cluster.insist("reads", is_served)
        self.groups = {replica["name"] for replica in replicas(cluster.victim)}
        self.backed_up = self.back_up() or set()
        values = {each for pairs in self.ledger.keys.values() for each in pairs.values()}
        require(values < self.backed_up, "a backup fails or lacks values, without a fault")
        cluster.shut_down(*cluster.nodes)
        require(not any(cluster.ends.values()), f"nodes have ended without a fault: {list(cluster.ends.values())}")
        alarm = cluster.command("inspect", cluster.victim.data_dir, "--verify")
        require(not alarm, f"`inspect --verify` fails without a fault: {alarm}")
        self.history.record()
        for node in cluster.nodes:
            copy_data(node.data_dir, node.data_dir.with_suffix(".saved"))
