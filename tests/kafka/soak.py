#!/usr/bin/env python3
"""Five nodes serve both protocols for an hour, under faults and churn: nothing is lost, and memory, descriptors and disk level off.

Two steady writers are verified in the end. Beside them, topics, consumer groups, transactional producers, leases and watchers come and go.
Any node is paused or cut off, but only the last two are killed: the others show what a long run collects.
A figure has levelled off if its median in the last quarter is within a twentieth, and a small allowance, of that in the third.
"""

import argparse
import contextlib
import itertools
import os
import random
import signal
import statistics
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import script
from cluster import Cluster, Failure, Node, require, wait_for
from script import MIB, say
from tools import use_python_clients
from writers import Etcdctl, Librdkafka

use_python_clients()

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition  # type: ignore[import-not-found]  # noqa: E402
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[import-not-found]  # noqa: E402

STEADY, PARTITIONS = "steady", 4
NEVER_KILLED = 3
# Coordinators keep an id for a week.
TRANSACTIONAL_IDS = 32
WAIT_S = 180
# What each figure may grow by, beside a twentieth.
ALLOWANCES = {"anonymous MiB": 1, "descriptors": 16, "disk MiB": 16}


def repeated(admin_call: Any, done_already: str) -> None:
    """An attempt that has failed may have counted."""

    def is_done() -> bool:
        try:
            next(iter(admin_call().values())).result()
        except KafkaException as error:
            return done_already in str(error)
        return True

    wait_for(f"an admin call that ends with {done_already}", is_done, WAIT_S, 1)


def churn_kafka(settings: dict[str, object], number: int) -> None:
    """A new topic gets an aborted transaction and a committed one, a new group reads it, and both are deleted."""
    name, admin = f"churn-{number}", AdminClient(settings)
    config = {"cleanup.policy": "compact" if number % 2 else "delete"}
    repeated(lambda: admin.create_topics([NewTopic(name, 3, 3, config=config)]), "TOPIC_ALREADY_EXISTS")
    producer = Producer({**settings, "transactional.id": f"id-{number % TRANSACTIONAL_IDS}", "transaction.timeout.ms": 900_000})
    producer.init_transactions(WAIT_S)
    for value, end in [("aborted", producer.abort_transaction), ("committed", producer.commit_transaction)]:
        producer.begin_transaction()
        for partition in range(3):
            producer.produce(name, value, key="key", partition=partition)
        producer.flush(WAIT_S)
        end(WAIT_S)
    with contextlib.closing(Consumer({**settings, "group.id": name, "auto.offset.reset": "earliest"})) as consumer:
        consumer.subscribe([name])
        read: dict[int, bytes] = {}

        def has_all() -> bool:
            for record in consumer.consume(3, 0.5):
                if record.error():
                    say(f"{name}: {record.error()}")
                else:
                    read.setdefault(record.partition(), record.value())
            return len(read) == 3

        try:
            wait_for(f"the records of {name}", has_all, WAIT_S)
        except Failure:
            say(f"{name}: read {read} at {consumer.position(consumer.assignment())}")
            subprocess.run(["kcat", "-Ceq", "-b", str(settings["bootstrap.servers"]), "-t", name, "-f", "%p %o %s\n"], timeout=WAIT_S, check=False)
            raise
        require(set(read.values()) == {b"committed"}, f"{name} has {read}")
        consumer.commit(offsets=[TopicPartition(name, 0, 1)])
    repeated(lambda: admin.delete_consumer_groups([name]), "GROUP_ID_NOT_FOUND")
    repeated(lambda: admin.delete_topics([name]), "UNKNOWN_TOPIC")


def churn_etcd(command: list[str], number: int) -> None:
    """A key with a short lease is written under a watcher. Faults may fail the calls."""
    key = f"churn-{number}"
    with subprocess.Popen([*command, "watch", key], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as watcher:
        granted = subprocess.run([*command, "lease", "grant", "5"], capture_output=True, text=True, check=False)
        if granted.returncode == 0:
            subprocess.run([*command, "put", "--lease", granted.stdout.split()[1], key, "v"], capture_output=True, check=False)
        watcher.kill()


def churn(cluster: Cluster, etcdctl: list[str], stopped: threading.Event) -> int:
    """Returns the number of rounds."""
    for number in itertools.count():
        if stopped.is_set():
            break
        churn_kafka({"bootstrap.servers": cluster.bootstrap, "log_level": 0, "log.connection.close": False}, number)
        churn_etcd(etcdctl, number)
    return number


def one_fault(cluster: Cluster, chance: random.Random) -> None:
    node, seconds = chance.choice(cluster.nodes), chance.uniform(1, 8)
    if node.id > NEVER_KILLED:
        node.kill()
        time.sleep(seconds)
        cluster.start()
    elif chance.random() < 0.5:
        os.kill(node.pid, signal.SIGSTOP)
        time.sleep(seconds)
        os.kill(node.pid, signal.SIGCONT)
    else:
        for peer in chance.sample([it for it in cluster.nodes if it != node], chance.choice([1, 4])):
            node.inject(kind="link", peer=peer.id, direction="both", cut=True)
        time.sleep(seconds)
        node.heal()


def figures(node: Node) -> list[float]:
    """One for each of ALLOWANCES."""
    return [script.anonymous_bytes(node.pid) / MIB, len(os.listdir(f"/proc/{node.pid}/fd")), script.disk_bytes(node.data_dir) / MIB]


def judge(samples: list[list[list[float]]]) -> None:
    """By time, node and figure."""
    grown, count = [], len(samples)
    for (at, (name, allowance)), node in itertools.product(enumerate(ALLOWANCES.items()), range(NEVER_KILLED)):
        quarters = [statistics.median(it[node][at] for it in samples[count * part // 4 : count * (part + 1) // 4]) for part in range(4)]
        say(f"node {node + 1}, {name}, by quarter: {', '.join(f'{it:.1f}' for it in quarters)}")
        grown += [f"{name} of node {node + 1}"] if quarters[3] > 1.05 * quarters[2] + allowance else []
    require(not grown, f"still growing: {', '.join(grown)}")


def soak(options: argparse.Namespace, folder: Path) -> None:
    chance, stopped = random.Random(options.seed), threading.Event()
    samples: list[list[list[float]]] = []
    tables = {"storage": {"journal_bytes_max": options.journal}, "limits": {"catch_up_bytes": options.journal}} if options.journal else {}
    cluster = Cluster(options.binary, folder, 5, base_port=options.base_port, chaos=True, kafka={"auto_create_topics": False}, tables=tables)
    with cluster, ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
        stack.callback(stopped.set)
        cluster.cli("topic", "create", STEADY, "--kind", "kafka", "--partitions", PARTITIONS)
        kafka, etcd = stack.enter_context(Librdkafka(cluster, STEADY, PARTITIONS, 5)), stack.enter_context(Etcdctl(cluster))
        churning, until = pool.submit(churn, cluster, etcd.command, stopped), time.monotonic() + 60 * options.minutes
        while (time.monotonic() < until or len(samples) < 4) and not churning.done():
            one_fault(cluster, chance)
            for writer in (kafka, etcd):
                writer.wait_progress(WAIT_S)
            time.sleep(10)
            samples.append([figures(node) for node in cluster.nodes[:NEVER_KILLED]])
            say(f"{time.strftime('%X')} " + "; ".join(" ".join(f"{it:.1f}" for it in node) for node in samples[-1]))
        stopped.set()
        say(f"{len(samples)} faults and {churning.result()} rounds of churn")
        say(f"{kafka.finish()} records and {etcd.finish()} puts are stored once and in order")
        cluster.wait_healthy()
        say(cluster.cli("cluster", "compare").strip().splitlines()[-1])
        if not options.small:
            judge(samples)


if __name__ == "__main__":
    parser = script.flags(__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="default: 60; --small takes one, and judges no growth")
    parser.add_argument("--seed", type=int, default=1, help="of the faults")
    parser.add_argument("--journal", metavar="SIZE", help="the journal's limit, such as 2MiB: its index grows until that is reached")
    arguments = parser.parse_args()
    if arguments.small:
        arguments.minutes = 1
    script.run(arguments, soak)
