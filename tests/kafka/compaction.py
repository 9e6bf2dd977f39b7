#!/usr/bin/env python3
"""Compaction at size, on three nodes with their defaults and one partition.

updates  5 GiB of updates to 100,000 keys, while leaders are killed. The partition must end within three times the live data
         and two segments, on every node.
keys     5 million keys, each written twice. The partition must shrink while no node grows by more than the cleaner's memory.

After each, librdkafka must read the last value of every key, and the replicas must be equal.
"""

import argparse
import sys
import threading
import time
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True

from tools import use_python_clients  # noqa: E402
from cluster import Cluster, require, wait_for  # noqa: E402
from raw_client import Client, whole_batches  # noqa: E402
from script import MIB, anonymous_bytes, disk_bytes, flags, mebibytes, run, say  # noqa: E402

use_python_clients()

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition  # noqa: E402

TOPIC = "table"
CLEANER_BYTES = 128 * MIB
# What a record takes beside its value.
RECORD_BYTES = 20
KILL_INTERVAL_S = 20
WAIT_S = 600


def value_of(number: int, size: int) -> bytes:
    return b"%d" % number + b" " * size


def write(bootstrap: str, records: int, keys: int, size: int) -> None:
    """Record N has the key N modulo `keys`."""
    errors: list[object] = []
    settings = {"enable.idempotence": True, "delivery.report.only.error": True, "linger.ms": 20, "log_level": 0}
    producer: Any = Producer({"bootstrap.servers": bootstrap, **settings})
    began = time.monotonic()
    for number in range(records):
        while len(producer) > 50_000:
            producer.poll(0.01)
        producer.produce(TOPIC, value_of(number, size), b"%d" % (number % keys), on_delivery=lambda *it: errors.append(it))
    require(producer.flush(WAIT_S) == 0 and not errors, f"records were not acknowledged: {errors[:1]}")
    say(f"{records} records in {time.monotonic() - began:.0f} s")


def check_table(cluster: Cluster, records: int, keys: int, size: int) -> int:
    """Returns how many records the partition has."""
    settings = {"group.id": "check", "enable.partition.eof": True, "check.crcs": True, "fetch.queue.backoff.ms": 10}
    consumer: Any = Consumer({"bootstrap.servers": cluster.bootstrap, **settings})
    consumer.assign([TopicPartition(TOPIC, 0, 0)])
    found, last, offset = 0, 0, -1
    while True:
        message = consumer.poll(60)
        require(message is not None, f"the consumer stays behind offset {offset}")
        if message.error():
            require(message.error().code() == KafkaError._PARTITION_EOF, str(message.error()))
            break
        require(message.offset() > offset, f"offset {message.offset()} follows {offset}")
        offset = message.offset()
        written = (b"%d" % (offset % keys), value_of(offset, size))
        require((message.key(), message.value()) == written, f"offset {offset} has another record")
        found, last = found + 1, last + (offset >= records - keys)
    consumer.close()
    require(last == keys, f"{keys - last} keys lack their last value")
    cluster.wait_healthy()
    cluster.cli("cluster", "compare")
    return found


def is_compacted(cluster: Cluster) -> bool:
    return all(node.metrics().total("polyraft_kafka_compaction_backlog_bytes") == 0 for node in cluster.nodes)


def updates(cluster: Cluster, is_small: bool) -> None:
    records, keys, segment = (200_000, 5_000, 4 * MIB) if is_small else (5 << 20, 100_000, 128 * MIB)
    client, size, is_written = Client(cluster.bootstrap), 1024, threading.Event()
    client.create_topic(TOPIC, 1, {"cleanup.policy": "compact", "segment.bytes": segment})
    kills = 0
    writer = threading.Thread(target=lambda: (write(cluster.bootstrap, records, keys, size), is_written.set()))
    writer.start()
    while writer.is_alive():
        writer.join(1 if is_small and not kills else KILL_INTERVAL_S)
        address = client.leader(TOPIC, 0)
        leader = next(node for node in cluster.nodes if node.kafka == address)
        leader.kill()
        cluster.start()
        cluster.wait_healthy(WAIT_S)
        kills += 1
    require(is_written.is_set(), "the producer has failed")
    bound = 3 * keys * (size + RECORD_BYTES) + 2 * segment

    def sizes() -> list[int]:
        return [disk_bytes(node.records_dir) for node in cluster.nodes]

    took = wait_for(f"at most {mebibytes([bound])} on each node", lambda: max(sizes()) <= bound, WAIT_S, 1)
    say(f"{kills} leaders killed; {took:.0f} s later the nodes have {mebibytes(sizes())}, of {mebibytes([bound])} allowed")
    say(f"{check_table(cluster, records, keys, size)} records are left of {keys} keys")


def many_keys(cluster: Cluster, is_small: bool) -> None:
    keys, size = 100_000 if is_small else 5_000_000, 10
    client = Client(cluster.bootstrap)
    client.create_topic(TOPIC, 1)
    write(cluster.bootstrap, 2 * keys, keys, size)
    before = [anonymous_bytes(node.pid) for node in cluster.nodes]
    grown = 0
    cluster.cli("topic", "alter", TOPIC, "--set", "cleanup.policy=compact", "--set", "max.compaction.lag.ms=1000")

    def has_shrunk() -> bool:
        nonlocal grown
        grown = max(grown, *(anonymous_bytes(node.pid) - old for node, old in zip(cluster.nodes, before, strict=True)))
        client.leaders(TOPIC)
        first = whole_batches(client.fetch(TOPIC, 0, 0, 1)[1])
        return bool(first) and first[0][0].stop > keys and is_compacted(cluster)

    took = wait_for("half of the records to go", has_shrunk, WAIT_S, 0.2)
    say(f"compacted in {took:.0f} s; a node grew by {mebibytes([grown])} at most")
    require(grown <= CLEANER_BYTES, "a node has grown by too much")
    found = check_table(cluster, 2 * keys, keys, size)
    require(found == keys, f"{found} records are left of {keys} keys")


def check(options: argparse.Namespace, folder: Path) -> None:
    for name, scenario in (("updates", updates), ("keys", many_keys)):
        if options.only in (None, name):
            with Cluster(options.binary, folder / name, base_port=options.base_port) as cluster:
                scenario(cluster, options.small)


if __name__ == "__main__":
    parser = flags(__doc__)
    parser.add_argument("--only", choices=["updates", "keys"])
    run(parser.parse_args(), check)
