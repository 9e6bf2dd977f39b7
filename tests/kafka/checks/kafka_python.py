"""kafka-python, which finds out the broker's versions by itself. Its own tests are in suite.py."""

import contextlib
import re
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Any

import kafka
from kafka import ConsumerRebalanceListener, KafkaAdminClient, KafkaConsumer, KafkaProducer
from kafka.admin import ConfigResource, ConfigResourceType
from kafka.coordinator.assignors.cooperative_sticky import CooperativeStickyAssignor
from kafka.coordinator.assignors.range import RangePartitionAssignor
from kafka.errors import KafkaError
from kafka.structs import OffsetAndMetadata, TopicPartition

from checks.rig import CODECS, WAIT_S, Brokers, Rig, equal, eventually, refused, unique, values
from cluster import require, wait_for


def check(rig: Rig) -> str:
    steps = [codecs_and_acks, offsets_by_time, commits, eager, cooperative, static_members, admin, follower, refusals]
    return f"kafka-python {kafka.__version__}: {rig.run_steps(rig.brokers(), steps)}"


def client(kind: Any, brokers: Brokers, **more: Any) -> contextlib.closing[Any]:
    return contextlib.closing(kind(bootstrap_servers=brokers.bootstrap.split(","), **more))


def consumer(brokers: Brokers, **more: Any) -> contextlib.closing[Any]:
    return client(KafkaConsumer, brokers, auto_offset_reset="earliest", enable_auto_commit=False, **more)


def create(brokers: Brokers, partitions: int = 1, **configs: str) -> str:
    topic = unique("python")
    shape = {"num_partitions": partitions, "replication_factor": len(brokers.ids), "configs": configs}
    with client(KafkaAdminClient, brokers) as administrator:
        administrator.create_topics({topic: shape}, wait_for_metadata=True)
    return topic


def send(producer: Any, topic: str, lines: Sequence[str], **fields: Any) -> list[int]:
    futures = [producer.send(topic, line.encode(), **fields) for line in lines]
    return [future.get(WAIT_S).offset for future in futures]


def produce(brokers: Brokers, topic: str, lines: Sequence[str], **fields: Any) -> None:
    with client(KafkaProducer, brokers) as producer:
        send(producer, topic, lines, **fields)


def receive(reader: Any, count: int) -> list[tuple[int, str]]:
    """Offsets and values."""
    records: list[tuple[int, str]] = []

    def has_all() -> bool:
        for part in reader.poll(100, max_records=count - len(records)).values():
            records.extend((record.offset, record.value.decode()) for record in part)
        return len(records) == count

    wait_for(f"{count} records", has_all, WAIT_S, 0)
    return records


def codecs_and_acks(brokers: Brokers) -> None:
    topic, end = create(brokers), 1
    produce(brokers, topic, ["first"])
    with consumer(brokers) as reader:
        reader.assign([TopicPartition(topic, 0)])
        equal(receive(reader, 1), [(0, "first")])
        for codec in CODECS:
            for acks, idempotent in (0, False), (1, False), ("all", False), ("all", True):
                lines = values(50, f"{codec}-{acks}-{idempotent}")
                mode = {"acks": acks, "enable_idempotence": idempotent, "batch_size": 2000}
                with client(KafkaProducer, brokers, compression_type=None if codec == "none" else codec, **mode) as to:
                    offsets = send(to, topic, lines)
                    equal(receive(reader, 50), list(enumerate(lines, end)))
                require(acks == 0 or offsets == list(range(end, end + 50)), f"acks={acks} gave the offsets {offsets}")
                end += 50


def offsets_by_time(brokers: Brokers) -> None:
    partition, start_ms = TopicPartition(create(brokers), 0), int(time.time() * 1000) - 60_000
    with client(KafkaProducer, brokers) as producer:
        for delta_ms in 0, 10, 20:
            send(producer, partition.topic, ["x"], timestamp_ms=start_ms + delta_ms)
    with consumer(brokers) as reader:
        found = reader.offsets_for_times({partition: start_ms + 5})[partition]
        equal((found.offset, found.timestamp), (1, start_ms + 10))
        equal(reader.offsets_for_times({partition: start_ms + 21}), {partition: None})
        equal(
            (reader.beginning_offsets([partition]), reader.end_offsets([partition])), ({partition: 0}, {partition: 3})
        )


def commits(brokers: Brokers) -> None:
    topic, group, lines = create(brokers), unique("group"), values(30)
    produce(brokers, topic, lines)
    with consumer(brokers, group_id=group) as reader:
        reader.subscribe([topic])
        receive(reader, 20)
        reader.commit({TopicPartition(topic, 0): OffsetAndMetadata(12, "note", -1)})
    with consumer(brokers, group_id=group) as reader:
        reader.subscribe([topic])
        equal(receive(reader, 18), list(enumerate(lines))[12:])
        equal(reader.committed(TopicPartition(topic, 0), metadata=True).metadata, "note")


class Member(ConsumerRebalanceListener):  # type: ignore[misc]
    """What a consumer has been given, and how much was taken from it."""

    def __init__(self) -> None:
        self.partitions: set[int] = set()
        self.revoked = 0

    def on_partitions_assigned(self, assigned: Sequence[Any]) -> None:
        self.partitions = self.partitions | {each.partition for each in assigned}

    def on_partitions_revoked(self, revoked: Sequence[Any]) -> None:
        self.partitions = self.partitions - {each.partition for each in revoked}
        self.revoked += len(revoked)


@contextlib.contextmanager
def join(brokers: Brokers, topic: str, **more: Any) -> Iterator[Member]:
    """A member of the topic's group that polls on a thread of its own."""
    member, stop = Member(), threading.Event()

    def poll() -> None:
        with consumer(brokers, group_id=f"group-{topic}", heartbeat_interval_ms=300, **more) as reader:
            reader.subscribe([topic], listener=member)
            while not stop.is_set():
                reader.poll(200)

    thread = threading.Thread(target=poll, daemon=True)
    thread.start()
    try:
        yield member
    finally:
        stop.set()
        thread.join(WAIT_S)


def share(*group: Member) -> None:
    """Waits until the members have equal parts of four partitions."""

    def is_even() -> None:
        equal([len(member.partitions) for member in group], [4 // len(group)] * len(group))
        equal(set().union(*(member.partitions for member in group)), {0, 1, 2, 3})

    eventually(is_even)


def rebalance(brokers: Brokers, assignor: object, revoked: int) -> None:
    topic = create(brokers, 4)
    with join(brokers, topic, partition_assignment_strategy=[assignor]) as first:
        share(first)
        before = first.revoked
        with join(brokers, topic, partition_assignment_strategy=[assignor]) as second:
            share(first, second)
            equal(first.revoked - before, revoked)
        share(first)


def eager(brokers: Brokers) -> None:
    rebalance(brokers, RangePartitionAssignor, revoked=4)


def cooperative(brokers: Brokers) -> None:
    rebalance(brokers, CooperativeStickyAssignor, revoked=2)


def static_members(brokers: Brokers) -> None:
    """A member that restarts gets its partitions back, and the other notices nothing."""
    topic = create(brokers, 4)
    with join(brokers, topic, group_instance_id="a") as first:
        share(first)
        with join(brokers, topic, group_instance_id="b") as second:
            share(first, second)
            before = (first.revoked, second.partitions)
        with join(brokers, topic, group_instance_id="b") as second:
            share(first, second)
            equal((first.revoked, second.partitions), before)


def admin(brokers: Brokers) -> None:
    topic, group = create(brokers), unique("group")
    partition = TopicPartition(topic, 0)
    produce(brokers, topic, values(10))
    with client(KafkaAdminClient, brokers) as administrator:
        equal(sorted(broker["broker_id"] for broker in administrator.describe_cluster()["brokers"]), brokers.ids)
        administrator.alter_configs([ConfigResource(ConfigResourceType.TOPIC, topic, {"retention.ms": "3600000"})])
        administrator.create_partitions({topic: 3})

        def is_changed() -> None:
            configs = administrator.describe_configs([ConfigResource(ConfigResourceType.TOPIC, topic)])
            equal({name: each["value"] for name, each in configs["topic"][topic].items()}, {"retention.ms": "3600000"})
            equal(len(administrator.describe_topics([topic])[0]["partitions"]), 3)

        eventually(is_changed)
        equal(administrator.delete_records({partition: 4})[partition]["low_watermark"], 4)
        offsets = {partition: OffsetAndMetadata(7, "", -1)}
        eventually(lambda: administrator.alter_group_offsets(group, offsets), KafkaError)
        equal(administrator.list_group_offsets(group), {group: offsets})
        equal(administrator.delete_groups([group]), {group: "OK"})
        administrator.delete_topics([topic])
        eventually(lambda: equal(topic in administrator.list_topics(), False))


def follower(brokers: Brokers) -> None:
    """With each rack, that rack's broker sends the records."""
    topic, lines = create(brokers), values(500)
    produce(brokers, topic, lines)

    def reads_from(broker: int) -> None:
        with consumer(brokers, client_rack=f"r{broker}") as reader:
            reader.assign([TopicPartition(topic, 0)])
            equal(receive(reader, 500), list(enumerate(lines)))
            nodes = {name: each for name, each in reader.metrics().items() if re.search(r"\.node-\d+$", name)}
            equal(max(nodes, key=lambda name: nodes[name]["incoming-byte-rate"]).rpartition("-")[2], str(broker))

    for broker in brokers.ids:
        eventually(lambda: reads_from(broker))


def refusals(brokers: Brokers) -> None:
    if brokers.is_polyraft:
        refused(lambda: create(brokers, 1, **{"cleanup.policy": "shred"}), "InvalidConfiguration", "cleanup.policy")
