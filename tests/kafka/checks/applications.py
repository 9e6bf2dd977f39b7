"""Stateful applications with their default settings, on three nodes of which each is killed in turn.

Each is stopped, loses its local state, and must go on from its compacted topics: once with their own settings,
and once after compaction was forced.
"""

import contextlib
import glob
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

from checks.rig import WAIT_S, Rig, equal, eventually, pip, run
from cluster import HTTP, Cluster, Failure, require, wait_for
from ports import HOST, free_ports
from tools import HERE, application_jars, cached, java_tool

APPLICATIONS = HERE / "applications"
WORDS = [f"word{number}" for number in range(50)]
PARTITIONS = 3
DEFAULT_PROFILE = "lan"


def check(rig: Rig) -> str:
    return rig.run_steps(rig, [streams, connect, quix, faust])


def streams(rig: Rig) -> None:
    cluster, home = rig.polyraft(3, DEFAULT_PROFILE), rig.folder / "streams"
    settings = rig.folder / "streams.properties"
    settings.write_text(f"bootstrap.servers={cluster.bootstrap}\nstate.dir={home}\n")
    command = java_tool("org.apache.kafka.streams.examples.wordcount.WordCountDemo", [str(settings)], with_applications=True)
    count_words(cluster, command, home, ("streams-plaintext-input", "streams-wordcount-output"), int.from_bytes)


def quix(rig: Rig) -> None:
    count_in_python(rig, "quix")


def faust(rig: Rig) -> None:
    """Faust fetches before its first seek, and then clears its queue. So it can drop records that are there when it starts."""
    count_in_python(rig, "faust", b"Worker ready")


def count_in_python(rig: Rig, name: str, ready: bytes = b"") -> None:
    requirements = APPLICATIONS / "requirements.txt"
    packages = cached("applications", [requirements], lambda it: pip("install", "--target", it, "-r", requirements))
    cluster, topics = rig.polyraft(3, DEFAULT_PROFILE), ("words", "counts")
    program = [sys.executable, "-B", str(APPLICATIONS / f"{name}_counts.py"), cluster.bootstrap, *topics]
    count_words(cluster, ["env", f"PYTHONPATH={packages}", *program], rig.folder / name, topics, int, ready)


def count_words(
    cluster: Cluster, command: Sequence[str], home: Path, topics: tuple[str, str], number: Callable[[bytes], int], ready: bytes = b""
) -> None:
    """The application reads the first topic, and writes each word's count so far to the second."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    for created in admin.create_topics([NewTopic(topic, PARTITIONS) for topic in topics]).values():
        created.result(WAIT_S)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "log_level": 0})
    sent: Counter[str] = Counter()

    def send() -> None:
        for word in WORDS * 10:
            producer.produce(topics[0], word, word)
            sent[word] += 1
        require(producer.flush(WAIT_S) == 0, "the words are not acknowledged")

    def check_counts() -> None:
        last = {key.decode(): number(value) for key, value in read(cluster, topics[1])}
        equal(last, dict(sent))

    def count() -> None:
        with running(command, home, ready):
            send()
            eventually(check_counts)
            kill_each_node(cluster, send)
            eventually(check_counts)

    count()
    shutil.rmtree(home)
    count()
    compact(cluster)
    shutil.rmtree(home)
    count()


def connect(rig: Rig) -> None:
    cluster, home = rig.polyraft(3, DEFAULT_PROFILE), rig.folder / "connect"
    database_port, rest_port = free_ports(2, None)
    plugins = rig.folder / "plugins"
    shutil.copytree(application_jars(), plugins / "debezium", ignore=shutil.ignore_patterns("kafka-*", "connect-*"))
    worker = {
        "bootstrap.servers": cluster.bootstrap,
        "group.id": "connect",
        "listeners": f"http://{HOST}:{rest_port}",
        "plugin.path": plugins,
        "plugin.discovery": "service_load",
        **{f"{side}.converter": "org.apache.kafka.connect.json.JsonConverter" for side in ("key", "value")},
        **{f"{store}.storage.topic": f"connect-{store}" for store in ("config", "offset", "status")},
    }
    settings = rig.folder / "worker.properties"
    settings.write_text("".join(f"{key}={value}\n" for key, value in worker.items()))
    command = java_tool("org.apache.kafka.connect.cli.ConnectDistributed", [str(settings)])
    source = {"hostname": HOST, "port": database_port, "user": "postgres", "dbname": "postgres"}
    connector = {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "plugin.name": "pgoutput",
        "topic.prefix": "shop",
        **{f"database.{key}": value for key, value in source.items()},
    }
    request = urllib.request.Request(
        f"http://{HOST}:{rest_port}/connectors/shop/config",
        json.dumps(connector).encode(),
        {"Content-Type": "application/json"},
        method="PUT",
    )
    with postgres(database_port) as sql:
        rows = 0

        def insert() -> None:
            nonlocal rows
            sql(f"insert into orders select generate_series({rows}, {rows + 99})")
            rows += 100

        def check_changes() -> None:
            changes = [json.loads(value)["payload"] for _, value in read(cluster, "shop.public.orders")]
            # The first rows come from the snapshot, which a worker without its offsets would take again.
            equal([(it["op"], it["after"]["id"]) for it in changes], [("r" if id < 100 else "c", id) for id in range(rows)])

        sql("create table orders (id int primary key)")
        insert()
        with running(command, home):
            wait_for("the worker", lambda: HTTP.open(request, timeout=WAIT_S), WAIT_S, 1)
            eventually(check_changes)
            kill_each_node(cluster, insert)
            eventually(check_changes)
        for is_compacted in (False, True):
            insert()
            if is_compacted:
                compact(cluster)
            with running(command, home):
                kill_each_node(cluster, insert)
                eventually(check_changes)


@contextlib.contextmanager
def postgres(port: int) -> Iterator[Callable[[str], object]]:
    """Debian's server with logical decoding. Yields a function that runs a statement."""
    programs = max(glob.glob("/usr/lib/postgresql/*/bin"), default=None)
    require(programs, "this step needs Debian's package postgresql")
    user: dict[str, Any] = {"user": "postgres", "cwd": "/"} if os.geteuid() == 0 else {}
    with tempfile.TemporaryDirectory() as data:
        if user:
            shutil.chown(data, "postgres")
        run([f"{programs}/initdb", "--auth=trust", "--username=postgres", "--no-sync", data], **user)
        control = [f"{programs}/pg_ctl", "--pgdata", data, "--log", f"{data}/log"]
        run([*control, "start", "-o", f"-h {HOST} -p {port} -k {data} -c wal_level=logical"], **user)
        try:
            yield lambda statement: run([f"{programs}/psql", f"postgres://postgres@{HOST}:{port}", "-c", statement])
        finally:
            run([*control, "stop", "--mode=immediate"], **user)


@contextlib.contextmanager
def running(command: Sequence[str], home: Path, ready: bytes = b"") -> Iterator[None]:
    """Waits until the application has printed `ready`. Stops it in order, so that it commits."""
    home.mkdir(exist_ok=True)
    log = home.with_suffix(".log")
    with log.open("ab") as output:
        start = output.tell()
        process = subprocess.Popen(command, cwd=home, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        wait_for("the application's start", lambda: ready in log.read_bytes()[start:], WAIT_S)
        yield
        require(process.poll() is None, "the application has ended")
        process.send_signal(signal.SIGTERM)
        process.wait(WAIT_S)
    except Failure as failure:
        raise Failure(f"{failure}\n{log.read_text(errors='replace')[-3000:]}") from None
    finally:
        process.kill()
        process.wait()


def kill_each_node(cluster: Cluster, write: Callable[[], None]) -> None:
    """So the leader of every partition and each group's coordinator dies, right after a write."""
    for node in cluster.nodes:
        write()
        node.kill()
        write()
        cluster.start()
        cluster.wait_healthy(WAIT_S)


def compact(cluster: Cluster) -> None:
    """Has all compacted topics cleaned now. By default that would wait for a full segment."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    for topic in admin.list_topics(timeout=WAIT_S).topics:
        (described,) = admin.describe_configs([ConfigResource("topic", topic)]).values()
        if "compact" in described.result(WAIT_S)["cleanup.policy"].value:
            cluster.cli("topic", "alter", topic, "--set", "max.compaction.lag.ms=1000")

    def total(name: str) -> float:
        return sum(node.metrics().total(f"polyraft_kafka_{name}") for node in cluster.nodes)

    wait_for("compaction", lambda: total("compaction_removed_bytes_total") > 0 and total("compaction_backlog_bytes") == 0, WAIT_S)


def read(cluster: Cluster, topic: str) -> list[tuple[bytes, bytes]]:
    """The keys and values that a topic has now, partition by partition."""
    settings = {"group.id": "check", "enable.partition.eof": True, "enable.auto.commit": False, "log_level": 0}
    with contextlib.closing(Consumer({"bootstrap.servers": cluster.bootstrap, **settings})) as consumer:
        records = []
        for index in consumer.list_topics(topic, WAIT_S).topics[topic].partitions:
            consumer.assign([TopicPartition(topic, index, 0)])
            while (message := consumer.poll(WAIT_S)) is not None and not message.error():
                records.append((message.key(), message.value()))
        return records
