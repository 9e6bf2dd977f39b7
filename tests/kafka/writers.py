"""Clients with their default timeouts that write numbered values at a steady rate, beside a script's faults."""

import base64
import json
import subprocess
import threading
import time
from abc import ABC, abstractmethod
from itertools import count, pairwise
from typing import Any, Self

from cluster import HTTP, Cluster, Node, require, wait_for


class Writer(ABC):
    """Writes while its `with` block lasts. A stream is a partition, or a keyspace."""

    def __init__(self, streams: int) -> None:
        # By stream: when each write was acknowledged.
        self.times: list[list[float]] = [[] for _ in range(streams)]
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.write, daemon=True)

    def __enter__(self) -> Self:
        self.thread.start()
        self.wait_progress(timeout_s=180)
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()

    def wait_progress(self, timeout_s: float = 90) -> None:
        """Waits until each stream has a further acknowledgement."""
        now = time.monotonic()
        what = f"acknowledgements for {type(self).__name__}"
        wait_for(what, lambda: all(times and times[-1] > now for times in self.times), timeout_s)

    def longest_pause(self, began: float) -> float:
        """The longest time since `began` in which a stream had no acknowledgement."""
        now = time.monotonic()
        streams = ([began, *(at for at in times if at > began), now] for times in self.times)
        return max(later - earlier for times in streams for earlier, later in pairwise(times))

    def finish(self) -> int:
        """Stops, checks what is stored, and returns how many writes were acknowledged."""
        self.stopped.set()
        self.thread.join()
        self.verify()
        return sum(map(len, self.times))

    @abstractmethod
    def write(self) -> None: ...

    @abstractmethod
    def verify(self) -> None: ...


class Librdkafka(Writer):
    """An idempotent producer. Call `use_python_clients` first."""

    def __init__(self, cluster: Cluster, topic: str, partitions: int, rounds_per_s: float) -> None:
        super().__init__(partitions)
        self.settings = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
        self.topic, self.pause_s = topic, 1 / rounds_per_s
        self.rounds = 0
        self.errors: list[object] = []

    def write(self) -> None:
        from confluent_kafka import Producer  # type: ignore[import-not-found]

        producer = Producer({**self.settings, "enable.idempotence": True, "on_delivery": self._delivered})
        while not self.stopped.wait(self.pause_s):
            for partition in range(len(self.times)):
                producer.produce(self.topic, str(self.rounds), partition=partition)
            self.rounds += 1
            producer.poll(0)
        producer.flush(300)

    def _delivered(self, error: object, record: Any) -> None:
        if error:
            self.errors.append(error)
        else:
            self.times[record.partition()].append(time.monotonic())

    def verify(self) -> None:
        from confluent_kafka import Consumer, KafkaError, TopicPartition

        require(not self.errors, f"librdkafka has given up {len(self.errors)} records: {self.errors[:1]}")
        consumer = Consumer({**self.settings, "group.id": "unused", "enable.partition.eof": True})
        consumer.assign([TopicPartition(self.topic, partition, 0) for partition in range(len(self.times))])
        stored: list[list[int]] = [[] for _ in self.times]
        ended: set[int] = set()
        while len(ended) < len(stored):
            record: Any = consumer.poll(120)
            require(record is not None, f"only {len(ended)} partitions of {self.topic} were read to their ends")
            if not record.error():
                stored[record.partition()].append(int(record.value()))
            elif record.error().code() == KafkaError._PARTITION_EOF:
                ended.add(record.partition())
        consumer.close()
        wrong = [partition for partition, values in enumerate(stored) if values != list(range(self.rounds))]
        require(not wrong, f"records are lost, doubled or reordered in the partitions {wrong} of {self.topic}")


def member_and_leader(node: Node) -> tuple[int, int]:
    """The ids that etcd's API gives a node, and the leader of its keyspace; 0 if it knows none."""
    with HTTP.open(f"http://{node.etcd}/v3/maintenance/status", b"{}", timeout=30) as answer:
        status = json.load(answer)
    return int(status["header"]["member_id"]), int(status.get("leader", 0))


class Etcdctl(Writer):
    """etcd's Go client, which knows all nodes: one process and one key for each put."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(1)
        self.command = ["etcdctl", "--endpoints", ",".join(node.etcd for node in cluster.nodes)]
        self.acknowledged: list[str] = []

    def move_leader(self, to: Node) -> None:
        def leads() -> bool:
            member, leader = member_and_leader(to)
            if leader != member:
                subprocess.run([*self.command, "move-leader", f"{member:x}"], capture_output=True, check=False)
            return leader == member

        wait_for(f"node {to.id} to lead the keyspace", leads, poll_s=0.5)

    def write(self) -> None:
        for number in count():
            if self.stopped.wait(0.3):
                return
            if subprocess.run([*self.command, "put", f"n{number}", "v"], capture_output=True, check=False).returncode == 0:
                self.acknowledged.append(f"n{number}")
                self.times[0].append(time.monotonic())

    def verify(self) -> None:
        listed = json.loads(subprocess.check_output([*self.command, "get", "n", "--prefix", "--write-out", "json"]))
        stored = {base64.b64decode(pair["key"]).decode(): pair for pair in listed["kvs"]}
        require(stored.keys() >= set(self.acknowledged), "an acknowledged put is lost")
        require(all(pair["version"] == 1 for pair in stored.values()), "a put was applied twice")
        revisions = [stored[key]["mod_revision"] for key in self.acknowledged]
        require(revisions == sorted(revisions), "puts are reordered")
