#!/usr/bin/env python3
"""Kafka's TransactionalMessageCopier copies its input exactly once, whatever happens to it and to the nodes.

Two copiers work on four nodes, and abort transactions at random. Each cycle has one fault of faults.py, and ends when both have
committed again. A backup is taken halfway. In the end it is restored into a new cluster, where the copiers must reach the same output.
Needs root, for disks whose power can be cut.
"""

import argparse
import contextlib
import random
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import script
from cluster import Cluster, require, wait_for
from disk import enter_own_mounts, on_disks
from faults import DISK_BYTES, KINDS, TABLES, TOPIC, TOPIC_SETTINGS, Faults
from raw_client import Client
from script import say
from tools import java_tool, use_python_clients

use_python_clients()

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition  # type: ignore[import-not-found]  # noqa: E402

INPUT, GROUP, PARTITIONS = "input", "copiers", 2
# A copier ends with its input, and is then started again with this many more records.
FED_AT_ONCE = 10_000


@dataclass
class Copier:
    name: str
    partition: int
    process: subprocess.Popen[bytes] | None = None


class Copiers(contextlib.ExitStack):
    """The workload, with the methods that faults.py calls."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self.cluster, self.client = cluster, Client(cluster.bootstrap)
        self.consumers = [Copier(f"copier-{partition}", partition) for partition in range(PARTITIONS)]
        self.fed = [0] * PARTITIONS
        settings = {"group.id": GROUP, "isolation.level": "read_uncommitted", "reconnect.backoff.max.ms": 500, "log_level": 0}
        self.onlooker = self.enter_context(contextlib.closing(Consumer({**settings, "bootstrap.servers": cluster.bootstrap})))
        for copier in self.consumers:
            self.callback(self.stop, copier, True)

    def stop(self, copier: Copier, kill: bool) -> None:
        if copier.process:
            copier.process.kill() if kill else copier.process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                copier.process.wait(10)
            copier.process.kill()
            copier.process.wait()

    def start_consumer(self, records_per_transaction: int = 5) -> None:
        """Starts those that have ended."""
        for copier in self.consumers:
            if copier.process is None or copier.process.poll() is not None:
                words = f"--broker-list {self.cluster.bootstrap} --input-topic {INPUT} --input-partition {copier.partition}"
                words += f" --output-topic {TOPIC} --transactional-id {copier.name} --consumer-group {GROUP}"
                words += f" --transaction-size {records_per_transaction} --transaction-timeout 20000 --enable-random-aborts"
                with open(self.cluster.folder / f"{copier.name}.log", "ab") as log:
                    command = java_tool("TransactionalMessageCopier", words.split())
                    copier.process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=log)

    def feed(self, partition: int) -> None:
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "enable.idempotence": True, "log_level": 0})
        for number in range(self.fed[partition], self.fed[partition] + FED_AT_ONCE):
            producer.produce(INPUT, str(number), partition=partition)
        require(producer.flush(120) == 0, "the input is not written")
        self.fed[partition] += FED_AT_ONCE

    def committed(self) -> list[int]:
        """Whichever nodes are down."""
        found: list[int] = []

        def is_found() -> bool:
            with contextlib.suppress(KafkaException):
                answers = self.onlooker.committed([TopicPartition(INPUT, it) for it in range(PARTITIONS)], 5)
                found[:] = [max(it.offset, 0) for it in answers if not it.error]
            return len(found) == PARTITIONS

        wait_for("the copiers' offsets", is_found, timeout_s=180)
        return found

    def wait_progress(self) -> float:
        before = self.committed()

        def has_gone_on() -> bool:
            now = self.committed()
            for partition in range(PARTITIONS):
                if self.fed[partition] - now[partition] < FED_AT_ONCE // 2:
                    self.feed(partition)
            self.start_consumer()
            return all(new > old for new, old in zip(now, before))

        return wait_for("a commit of each copier", has_gone_on, timeout_s=180)

    def conclude(self) -> None:
        """Copies the rest, and compares the output with the input."""
        self.client = Client(self.cluster.bootstrap)
        ends = self.client.offsets(INPUT, PARTITIONS)

        def has_copied_all() -> bool:
            self.start_consumer(records_per_transaction=500)
            return self.committed() == ends

        for copier in self.consumers:
            self.stop(copier, True)
        wait_for("the end of the input", has_copied_all, timeout_s=300, poll_s=1)
        for partition in range(PARTITIONS):
            expected, found = self.read(INPUT, partition), self.read(TOPIC, partition)
            require(found == expected, f"partition {partition} has {len(found)} records of {len(expected)}, {len(set(found))} distinct")
        say(f"{sum(ends)} records are copied once and in order")

    def read(self, topic: str, partition: int) -> list[bytes]:
        """It waits for the transactions that are open."""
        values: list[bytes] = []
        end = self.client.offsets(topic, PARTITIONS)[partition]
        settings = {"bootstrap.servers": self.cluster.bootstrap, "group.id": "judge", "enable.partition.eof": True}
        with contextlib.closing(Consumer({**settings, "isolation.level": "read_committed", "enable.auto.commit": False})) as reader:
            reader.assign([TopicPartition(topic, partition, 0)])
            while True:
                message: Any = reader.poll(60)
                require(message is not None, f"{topic}/{partition} stands still after {len(values)} records")
                if not message.error():
                    values.append(message.value())
                elif message.error().code() == KafkaError._PARTITION_EOF and message.offset() >= end:
                    return values


def cycles(options: argparse.Namespace, folder: Path) -> None:
    chance, count = random.Random(options.seed), options.cycles or (len(KINDS) if options.small else 200)
    plan = [kind for _ in range(count) for kind in chance.sample(list(KINDS), len(KINDS))][:count]
    cluster = Cluster(options.binary, folder / "old", 4, base_port=options.base_port, chaos=True, tables=TABLES)
    with on_disks(cluster, DISK_BYTES) as disks, Copiers(cluster) as copiers:
        for topic in (INPUT, TOPIC):
            copiers.client.create_topic(topic, PARTITIONS, TOPIC_SETTINGS)
        copiers.wait_progress()
        workload: Any = copiers
        faults, recoveries = Faults(cluster, disks, workload, chance), []
        for number, kind in enumerate(plan, 1):
            print(f"{time.strftime('%X')} cycle {number}: {kind}", end="", flush=True)
            print(f", {KINDS[kind](faults)}", end="", flush=True)
            recoveries.append(copiers.wait_progress())
            say(f"; progress after {recoveries[-1]:.1f} s")
            if number == (count + 1) // 2:
                cluster.wait_healthy()
                say(cluster.cli("cluster", "backup", folder / "backups").strip())
        say(f"progress after a fault's end: median {script.percentile(recoveries, 0.5):.1f} s, longest {max(recoveries):.1f} s")
        copiers.conclude()
        cluster.wait_healthy()
        say(cluster.cli("cluster", "compare").strip().splitlines()[-1])
    with Cluster(options.binary, folder / "new", base_port=options.base_port) as cluster, Copiers(cluster) as copiers:
        whole = cluster.cli("cluster", "restore", folder / "backups")
        say(whole.strip().splitlines()[-1])
        copiers.conclude()
        require("may be torn" not in whole, f"a whole restore warns:\n{whole}")
        for name in (TOPIC, "default"):
            part = cluster.cli("cluster", "restore", folder / "backups", "--group", name, "--replace", "--anew", "--dry-run")
            require(("may be torn" in part) == (name == TOPIC), f"only the restore of a topic may warn:\n{part}")


if __name__ == "__main__":
    parser = script.flags(__doc__)
    parser.add_argument("--cycles", type=int, help="default: 200, or with --small one of each kind")
    parser.add_argument("--seed", type=int, default=1, help="of the faults' order, victims and lengths")
    arguments = parser.parse_args()
    enter_own_mounts()
    script.run(arguments, cycles)
