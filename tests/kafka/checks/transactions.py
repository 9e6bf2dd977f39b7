"""Transactions of librdkafka and kafkajs, which speak the older protocol, and of Java, which speaks that of KIP-890."""

import contextlib
import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

from confluent_kafka import Producer, TopicPartition

from checks.applications import kill_each_node, running
from checks.confluent import consumer, create, produce, receive, send, settings
from checks.java_tools import tool
from checks.rig import WAIT_S, Brokers, Rig, contains, equal, eventually, refused, run, unique, values
from raw_client import Client, crc32c
from tools import HERE, SMALL_JVM, cached, jars, java_tool

COMMITTED = {"isolation.level": "read_committed"}


def check(rig: Rig) -> str:
    def flink(brokers: Brokers) -> None:
        for naming in ("INCREMENTING", "POOLING"):
            copy_with_flink(rig, brokers, naming)

    return rig.run_steps(rig.brokers(), [isolation, spread, offsets, fencing, timeout, tools, kafkajs, streams, flink])


def begun(brokers: Brokers, name: str, timeout_ms: int = 600_000) -> Any:
    producer = Producer(settings(brokers, {"transactional.id": name, "transaction.timeout.ms": timeout_ms}))
    producer.init_transactions(WAIT_S)
    producer.begin_transaction()
    return producer


def read(brokers: Brokers, topic: str, count: int, level: str = "read_committed") -> list[bytes]:
    with consumer(brokers, more={"isolation.level": level}) as reader:
        reader.assign([TopicPartition(topic, 0, 0)])
        return [message.value() for message in receive(reader, count)]


def stable_offset(brokers: Brokers, topic: str) -> int:
    with consumer(brokers, more=COMMITTED) as reader:
        return int(reader.get_watermark_offsets(TopicPartition(topic, 0), WAIT_S)[1])


def isolation(brokers: Brokers) -> None:
    topic = create(brokers)
    slow, quick = begun(brokers, unique("slow")), begun(brokers, unique("quick"))
    produce(brokers, topic, ["before"])
    send(slow, topic, ["slow"])
    send(quick, topic, ["aborted"])
    quick.abort_transaction(WAIT_S)
    quick.begin_transaction()
    send(quick, topic, ["quick"])
    quick.commit_transaction(WAIT_S)
    equal(stable_offset(brokers, topic), 1)
    equal(read(brokers, topic, 4, "read_uncommitted"), [b"before", b"slow", b"aborted", b"quick"])
    slow.commit_transaction(WAIT_S)
    equal(read(brokers, topic, 3), [b"before", b"slow", b"quick"])


def spread(brokers: Brokers) -> None:
    """Each broker has the only replica of one topic, so the coordinator has none of the others."""
    topics, producer = [unique("spread") for _ in brokers.ids], begun(brokers, unique("spread"))
    for topic, broker in zip(topics, brokers.ids):
        Client(brokers.bootstrap).create_topic(topic, 1, {"min.insync.replicas": 1}, [broker])
        send(producer, topic, ["one"])
    producer.commit_transaction(WAIT_S)
    eventually(lambda: equal([stable_offset(brokers, topic) for topic in topics], [2] * len(topics)))


def offsets(brokers: Brokers) -> None:
    topic, producer = create(brokers), begun(brokers, unique("offsets"))
    with consumer(brokers, more=COMMITTED) as reader:
        for offset, end in [(5, producer.commit_transaction), (9, producer.abort_transaction)]:
            producer.send_offsets_to_transaction([TopicPartition(topic, 0, offset)], reader.consumer_group_metadata(), WAIT_S)
            end(WAIT_S)
            equal(reader.committed([TopicPartition(topic, 0)], WAIT_S)[0].offset, 5)
            producer.begin_transaction()


def fencing(brokers: Brokers) -> None:
    topic, name = create(brokers), unique("fenced")
    old = begun(brokers, name)
    send(old, topic, ["old"])
    new = begun(brokers, name)
    refused(lambda: old.commit_transaction(WAIT_S), "FENCED")
    send(new, topic, ["new"])
    new.commit_transaction(WAIT_S)
    equal(read(brokers, topic, 1), [b"new"])


def timeout(brokers: Brokers) -> None:
    topic = create(brokers)
    producer = begun(brokers, unique("late"), timeout_ms=10_000)
    send(producer, topic, ["late"])
    produce(brokers, topic, ["plain"])
    equal(read(brokers, topic, 1), [b"plain"])
    refused(lambda: producer.commit_transaction(WAIT_S), "FENCED")
    refused(lambda: begun(brokers, unique("long"), timeout_ms=900_001), "INVALID_TRANSACTION_TIMEOUT")
    if brokers.is_polyraft:
        refused(lambda: begun(brokers, "i" * 513), "513 bytes")


def tools(brokers: Brokers) -> None:
    topic, name = create(brokers), unique("shown")
    load = f"--topic {topic} --num-records 50 --record-size 1 --throughput 100 --transaction-duration-ms 50"
    tool(brokers, "ProducerPerformance", f"{load} --transactional-id {name}")
    equal(len(read(brokers, topic, 50)), 50)
    producer = begun(brokers, name)
    (first,) = send(producer, topic, ["open"])

    def shown(words: str) -> str:
        command = java_tool("TransactionsCommand", ["--bootstrap-server", brokers.bootstrap, *words.split()])
        return " ".join(subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=True).stdout.split())

    contains(shown("list"), name, "Ongoing")
    contains(shown(f"describe --transactional-id {name}"), "Ongoing", f"{topic}-0")
    equal(shown(f"describe-producers --topic {topic} --partition 0").split()[-1], str(first))
    equal(shown("find-hanging --broker-id 1").split()[-1], "Duration(min)")
    producer.abort_transaction(WAIT_S)


def kafkajs(brokers: Brokers) -> None:
    source = HERE / "kafkajs"

    def install(folder: Path) -> None:
        shutil.copy(source / "package.json", folder)
        run(["npm", "install", "--no-audit", "--no-fund", "--ignore-scripts"], cwd=folder)

    modules = cached("kafkajs", [source / "package.json"], install) / "node_modules"
    topic, cluster, moves = create(brokers), brokers.cluster, []
    if cluster is not None:
        move = ("topic", "move-leader", "__transaction_state", "--partition", crc32c(topic.encode()) % 16)
        moves = [[cluster.binary, *cluster.cli_arguments(*move, "--to", node)] for node in 2 * brokers.ids]
    run(["node", str(source / "transactions.cjs"), brokers.bootstrap, topic, json.dumps(moves)], env={**os.environ, "NODE_PATH": str(modules)})


def copy_with_flink(rig: Rig, brokers: Brokers, naming: str) -> None:
    """The job fails now and then, each node is killed in turn, and the output is the input."""
    source, sink, home = create(brokers), create(brokers), brokers.folder / "flink"
    path = f"{jars('flink', HERE / 'flink' / 'pom.xml')}/*:{home}"
    run(["javac", "-Xlint:all,-path,-classfile", "-Werror", "-cp", path, "-d", str(home), str(HERE / "flink" / "Copy.java")])
    producer = Producer(settings(brokers, {"enable.idempotence": True}))
    sent: list[str] = []

    def write() -> None:
        lines = [*values(2_000, unique("before")), unique("fail"), *values(2_000, unique("after"))]
        send(producer, source, lines)
        sent.extend(lines)

    def is_copied() -> None:
        equal([it.decode() for it in read(brokers, sink, len(sent))], sent)

    with running(["java", *SMALL_JVM, "-Xmx1g", "-cp", path, "Copy", brokers.bootstrap, source, sink, naming], home):
        write()
        is_copied()
        for cluster in rig.clusters:
            kill_each_node(cluster, write)
        write()
        is_copied()


def streams(brokers: Brokers) -> None:
    """Kafka's word count with `exactly_once_v2` is killed amid its input, and counts each word once."""
    source, sink = "streams-plaintext-input", "streams-wordcount-output"
    for topic in (source, sink):
        tool(brokers, "TopicCommand", f"--create --topic {topic} --partitions 1")
    file = brokers.folder / "streams.properties"
    file.write_text(
        f"bootstrap.servers={brokers.bootstrap}\nstate.dir={brokers.folder}/streams\n"
        "processing.guarantee=exactly_once_v2\ngroup.instance.id=only\n"
    )
    command = java_tool("org.apache.kafka.streams.examples.wordcount.WordCountDemo", [str(file)], with_applications=True)
    counts: list[int] = []
    with consumer(brokers, more=COMMITTED) as reader:
        reader.assign([TopicPartition(sink, 0, 0)])

        def has_counted(total: int) -> None:
            counts.extend(int.from_bytes(message.value()) for message in reader.consume(1_000, 0.2))
            equal(len(counts) >= total, True)

        for sent, awaited in [(20_000, 1), (20_000, 20_001), (1, 40_001)]:
            produce(brokers, source, ["word"] * sent)
            with contextlib.ExitStack() as stack:
                process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
                stack.callback(process.kill)
                eventually(lambda: has_counted(awaited))
    equal(counts == list(range(1, 40_002)), True)
