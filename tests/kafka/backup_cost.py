#!/usr/bin/env python3
"""The cost of backups: how long writers wait, whether compaction costs them their moment, and how much is copied after few new records."""

import argparse
import os
import re
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from tools import use_python_clients
from cluster import Cluster, require
from script import MIB, flags, run, say

RECORDS_PER_SECOND = 1_000
KEYS = 5_000
PARTS = ["pause", "compaction", "increment"]


def trickle(cluster: Cluster, partitions: int, stop: threading.Event) -> list[tuple[float, float]]:
    """Writes to every partition in turn. Returns when each record was acknowledged, and how long it had waited."""
    from confluent_kafka import Producer  # type: ignore[import-not-found]

    producer = Producer({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    waits, errors = list[tuple[float, float]](), list[object]()
    began, sent = time.monotonic(), 0
    while not stop.is_set():

        def note(error: object, _: object, since: float = time.monotonic()) -> None:
            errors.extend([error] if error else [])
            waits.append((time.monotonic(), time.monotonic() - since))

        producer.produce("t", bytes(200), str(sent % KEYS), partition=sent % partitions, on_delivery=note)
        sent += 1
        producer.poll(0)
        time.sleep(max(0.0, began + sent / RECORDS_PER_SECOND - time.monotonic()))
    require(not producer.flush(60) and not errors, f"records have failed: {errors[:1]}")
    return waits


@contextmanager
def trickling(cluster: Cluster, partitions: int) -> Iterator[Future[list[tuple[float, float]]]]:
    """Runs `trickle` meanwhile, and fails if that does."""
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(trickle, cluster, partitions, stop)
        try:
            yield writer
        finally:
            stop.set()
    writer.result()


def check_pause(cluster: Cluster, partitions: int) -> None:
    cluster.cli("topic", "create", "t", "--kind", "kafka", "--partitions", partitions)
    cluster.wait_healthy()
    with trickling(cluster, partitions) as writer:
        time.sleep(15)
        began = time.monotonic()
        said = cluster.cli("cluster", "backup", cluster.folder / "busy")
    before = max(wait for at, wait in writer.result() if began - 7 < at < began)
    during = max(wait for at, wait in writer.result() if at >= began)
    say(said.strip())
    say(f"{partitions} partitions: the longest wait was {before:.3f} s before the backup, and {during:.3f} s during it")
    require("one moment" not in said and during < 1, "it is not of one moment, or a writer has waited for a second")
    cluster.cli("topic", "delete", "t", "--yes")


def check_compaction(cluster: Cluster, backups: int) -> None:
    """Segments are removed between a backup's moment and their copy."""
    settings = ["--set", "cleanup.policy=compact", "--set", "max.compaction.lag.ms=1000"]
    cluster.cli("topic", "create", "t", "--kind", "kafka", "--partitions", 32, *settings)
    cluster.wait_healthy()
    with trickling(cluster, 32):
        time.sleep(10)
        for number in range(backups):
            said = cluster.cli("cluster", "backup", cluster.folder / f"compacted-{number}")
            require("one moment" not in said, said)
    say(f"{backups} backups of partitions that are compacted every second are each of one moment")
    cluster.cli("topic", "delete", "t", "--yes")


def fill(cluster: Cluster, mebibytes: int) -> None:
    from confluent_kafka import Producer

    producer, value = Producer({"bootstrap.servers": cluster.bootstrap, "log_level": 0}), os.urandom(MIB // 4)
    for record in range(4 * mebibytes):
        producer.produce("large", value, partition=record % 8)
        while len(producer) > 256:
            producer.poll(0.01)
    require(not producer.flush(120), "records are not answered")


def check_increment(cluster: Cluster, mebibytes: int) -> None:
    cluster.cli("topic", "create", "large", "--kind", "kafka", "--partitions", 8, "--voters", 1)
    folder, sizes = cluster.folder / "large", list[int]()
    for more in (mebibytes, mebibytes // 100):
        fill(cluster, more)
        said = cluster.cli("cluster", "backup", folder, "--rate", "1GiB")
        say(re.sub(r"^.*groups: ", "groups: ", said.strip()))
        sizes.append(sum({file.stat().st_ino: file.stat().st_size for file in folder.glob("*/*")}.values()))
    share = sizes[1] / sizes[0] - 1
    say(f"after 1 % more records on {sizes[0] // MIB} MiB, the folder has grown by {100 * share:.2f} %")
    require(sizes[0] >= mebibytes * MIB and 0.005 < share <= 0.05, "too much or too little was copied")


def check(options: argparse.Namespace, scratch: Path) -> None:
    use_python_clients()
    with Cluster(options.binary, scratch, base_port=options.base_port) as cluster:
        if "pause" not in options.without:
            check_pause(cluster, 100 if options.small else 1_000)
        if "compaction" not in options.without:
            check_compaction(cluster, 5 if options.small else 20)
        if "increment" not in options.without:
            check_increment(cluster, 200 if options.small else 5 << 10)


if __name__ == "__main__":
    parser = flags(__doc__)
    parser.add_argument("--without", nargs="+", choices=PARTS, default=[], help="leave these checks out")
    run(parser.parse_args(), check)
