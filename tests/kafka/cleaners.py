#!/usr/bin/env python3
"""How fast a partition is compacted, and what that costs its producer, beside Kafka's cleaner. There is no verdict.

Three servers get 2 GiB of updates to 100,000 keys in one partition, with segments of 128 MiB. A producer then sends 1,000 records a
second to it, with acks=all. After 20 s of that the topic becomes compacted. The servers take turns: Kafka, whose cleaner has no limit by
default; polyraft with its default rate; and polyraft without a limit.
"""

import argparse
import contextlib
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True

from cluster import Cluster, require, wait_for  # noqa: E402
from compaction import TOPIC, WAIT_S, write  # noqa: E402
from ports import free_ports  # noqa: E402
from script import MIB, flags, percentile, run, say  # noqa: E402
from tools import KafkaBrokers, use_python_clients  # noqa: E402

use_python_clients()

from confluent_kafka import Consumer, Producer, TopicPartition  # noqa: E402
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic  # noqa: E402

VALUE_BYTES = 1024
PER_SECOND = 1_000
KAFKA = {"log.cleaner.backoff.ms": 100, "log.cleaner.dedupe.buffer.size": 128 * MIB}
SERVERS = {"Kafka": None, "polyraft": {}, "polyraft, no limit": {"cleaner_bytes_per_second": "100GiB"}}


@contextlib.contextmanager
def steady_producer(bootstrap: str) -> Iterator[list[float]]:
    """Yields the delays of its records in milliseconds, in the order of their acknowledgements."""
    producer: Any = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 0, "log_level": 0})
    delays: list[float] = []
    is_over = threading.Event()

    def send() -> None:
        due = time.monotonic()
        while not is_over.is_set():
            due += 1 / PER_SECOND
            time.sleep(max(0, due - time.monotonic()))
            producer.poll(0)
            producer.produce(TOPIC, b"x" * 100, b"steady", on_delivery=lambda _, it: delays.append(1000 * it.latency()))

    sender = threading.Thread(target=send)
    sender.start()
    try:
        yield delays
    finally:
        is_over.set()
        sender.join()
        require(producer.flush(WAIT_S) == 0, "records are not acknowledged")


def first_offset(consumer: Any) -> int:
    consumer.assign([TopicPartition(TOPIC, 0, 0)])
    message = consumer.poll(WAIT_S)
    consumer.unassign()
    return int(message.offset())


def measure(bootstrap: str, is_small: bool) -> tuple[float, ...]:
    """Returns MiB a second, and the median and p99 of the delays before and during the compaction."""
    records, keys, segment, calm_s = (100_000, 5_000, 4 * MIB, 2) if is_small else (2 << 20, 100_000, 128 * MIB, 20)
    admin, settings = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0}), {"segment.bytes": str(segment)}
    admin.create_topics([NewTopic(TOPIC, 1, 3, config=settings)])[TOPIC].result(WAIT_S)
    write(bootstrap, records, keys, VALUE_BYTES)
    # All records before this one are replaced within the closed segments.
    replaced = records - keys - segment // VALUE_BYTES
    small_fetches = {"fetch.message.max.bytes": 1, "queued.min.messages": 1}
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "check", "log_level": 0, **small_fetches})
    with contextlib.closing(consumer), steady_producer(bootstrap) as delays:
        time.sleep(calm_s)
        calm = len(delays)
        policy = ConfigEntry("cleanup.policy", "compact", incremental_operation=AlterConfigOpType.SET)
        change = ConfigResource("topic", TOPIC, incremental_configs=[policy])
        admin.incremental_alter_configs([change])[change].result(WAIT_S)
        took = wait_for("the compaction", lambda: first_offset(consumer) >= replaced, WAIT_S, 0.3)
        before, during = delays[calm // 2 : calm], delays[calm:]
    return (replaced * VALUE_BYTES / MIB / took, *(percentile(it, share) for it in (before, during) for share in (0.5, 0.99)))


def compare(options: argparse.Namespace, folder: Path) -> None:
    results: dict[str, list[tuple[float, ...]]] = {name: [] for name in SERVERS}
    for _ in range(options.rounds):
        for name, keys in SERVERS.items():
            with tempfile.TemporaryDirectory(dir=folder) as own:
                ports = free_ports(6, options.base_port)
                servers: KafkaBrokers | Cluster = (
                    KafkaBrokers(Path(own), ports[:3], ports[3:], KAFKA, jvm=("-Xmx1g",))
                    if keys is None
                    else Cluster(options.binary, own, base_port=options.base_port, kafka=keys)
                )
                with servers:
                    results[name].append(measure(servers.bootstrap, options.small))
    say("| | compacted, MiB/s | median and p99 before, ms | during, ms |\n|---|---|---|---|")
    for name, rounds in results.items():
        say("| {} | {:.0f} | {:.1f}, {:.0f} | {:.1f}, {:.0f} |".format(name, *map(statistics.median, zip(*rounds, strict=True))))


if __name__ == "__main__":
    parser = flags(__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="the table has their medians (default: 3)")
    run(parser.parse_args(), compare)
