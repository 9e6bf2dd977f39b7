"""confluent-kafka, with the librdkafka of its wheel."""

import contextlib
import json
import logging
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import confluent_kafka
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
)

from checks.rig import CODECS, WAIT_S, Brokers, Rig, equal, eventually, refused, unique, values
from cluster import require, wait_for

# librdkafka logs failures that it also reports.
SILENT = logging.getLogger("librdkafka")
SILENT.disabled = True


def check(rig: Rig) -> str:
    steps = [codecs_and_acks, idempotence, offsets_by_time, commits, moved_coordinator, eager, cooperative]
    steps += [static_members, topic_admin, group_admin, follower, compaction, refusals]
    return f"confluent-kafka {confluent_kafka.__version__}: {rig.run_steps(rig.brokers(), steps)}"


def settings(brokers: Brokers, more: Mapping[str, Any] = {}) -> dict[str, Any]:
    return {"bootstrap.servers": brokers.bootstrap, "logger": SILENT, **more}


def result(futures: Mapping[Any, Any]) -> Any:
    """The result of an admin call for one thing."""
    (future,) = futures.values()
    return future.result(WAIT_S)


def create(brokers: Brokers, partitions: int = 1, config: Mapping[str, str] = {}) -> str:
    topic, admin = unique("confluent"), AdminClient(settings(brokers))
    result(admin.create_topics([NewTopic(topic, partitions, len(brokers.ids), config=dict(config))]))
    eventually(lambda: equal(len(admin.list_topics(timeout=WAIT_S).topics[topic].partitions), partitions), KeyError)
    return topic


def send(producer: Any, topic: str, lines: Sequence[str], **fields: Any) -> list[int]:
    """Returns the offsets that the broker has acknowledged."""
    reports: list[tuple[Any, Any]] = []
    for line in lines:
        producer.produce(topic, line, on_delivery=lambda *report: reports.append(report), **fields)
    equal(producer.flush(WAIT_S), 0)
    for error, _ in reports:
        if error:
            raise KafkaException(error)
    return [message.offset() for _, message in reports]


def produce(brokers: Brokers, topic: str, lines: Sequence[str], **fields: Any) -> list[int]:
    return send(Producer(settings(brokers, {"enable.idempotence": True})), topic, lines, **fields)


def consumer(brokers: Brokers, group: str = "", more: Mapping[str, Any] = {}) -> contextlib.closing[Any]:
    own = {"group.id": group or unique("group"), "auto.offset.reset": "earliest", "enable.auto.commit": False}
    return contextlib.closing(Consumer(settings(brokers, {**own, "check.crcs": True, **more})))


def receive(reader: Any, count: int) -> list[Any]:
    messages: list[Any] = []

    def has_all() -> bool:
        for message in reader.consume(count - len(messages), 0.1):
            if message.error():
                raise KafkaException(message.error())
            messages.append(message)
        return len(messages) == count

    wait_for(f"{count} records", has_all, WAIT_S, 0)
    return messages


def texts(messages: Sequence[Any]) -> list[str]:
    return [message.value().decode() for message in messages]


def codecs_and_acks(brokers: Brokers) -> None:
    topic = create(brokers)
    end = len(produce(brokers, topic, ["first"]))
    with consumer(brokers) as reader:
        reader.assign([TopicPartition(topic, 0, end)])
        for codec in CODECS:
            for acks in "0", "1", "all":
                lines, offsets = values(50, f"{codec}-{acks}"), list(range(end, end + 50))
                producer = Producer(settings(brokers, {"compression.type": codec, "acks": acks}))
                acknowledged = send(producer, topic, lines, key="key", headers={"codec": codec})
                require(acks == "0" or acknowledged == offsets, f"acks={acks} gave the offsets {acknowledged}")
                messages = receive(reader, 50)
                equal((texts(messages), [message.offset() for message in messages]), (lines, offsets))
                equal((messages[-1].key(), messages[-1].headers()), (b"key", [("codec", codec.encode())]))
                end += 50


def idempotence(brokers: Brokers) -> None:
    """Many small batches, five in flight."""
    topic, lines = create(brokers), values(2000)
    producer = Producer(settings(brokers, {"enable.idempotence": True, "batch.num.messages": 7}))
    equal(send(producer, topic, lines), list(range(2000)))
    with consumer(brokers) as reader:
        reader.assign([TopicPartition(topic, 0)])
        equal(texts(receive(reader, 2000)), lines)


def offsets_by_time(brokers: Brokers) -> None:
    topic, start_ms = create(brokers), int(time.time() * 1000) - 60_000
    producer = Producer(settings(brokers, {"enable.idempotence": True, "compression.type": "lz4", "linger.ms": 1000}))
    for delta_ms in 0, 10, 30, 20, 40:
        producer.produce(topic, "x", timestamp=start_ms + delta_ms)
    equal(producer.flush(WAIT_S), 0)
    with consumer(brokers) as reader:
        asked = [TopicPartition(topic, 0, start_ms + delta_ms) for delta_ms in (-5, 10, 15, 35, 41)]
        found = [reader.offsets_for_times([each], WAIT_S)[0].offset for each in asked]
        equal(found, [0, 1, 2, 4, confluent_kafka.OFFSET_END])
        equal(reader.get_watermark_offsets(TopicPartition(topic, 0), WAIT_S), (0, 5))
    admin = AdminClient(settings(brokers))
    newest = result(admin.list_offsets({TopicPartition(topic, 0): OffsetSpec.max_timestamp()}))
    equal((newest.offset, newest.timestamp), (4, start_ms + 40))


def commits(brokers: Brokers) -> None:
    topic, group, lines = create(brokers), unique("group"), values(30)
    produce(brokers, topic, lines)
    with consumer(brokers, group) as reader:
        reader.subscribe([topic])
        equal(texts(receive(reader, 20)), lines[:20])
        reader.commit(offsets=[TopicPartition(topic, 0, 12, "note")], asynchronous=False)
    with consumer(brokers, group) as reader:
        (committed,) = reader.committed([TopicPartition(topic, 0)], WAIT_S)
        equal((committed.offset, committed.metadata), (12, "note"))
        reader.subscribe([topic])
        equal(texts(receive(reader, 18)), lines[12:])


def moved_coordinator(brokers: Brokers) -> None:
    """A consumer asks a former coordinator where to begin. librdkafka repeats that request only after some errors."""
    if brokers.cluster is None:
        return
    topic, group = create(brokers), unique("group")
    produce(brokers, topic, ["only"])
    for level in "read_committed", "read_uncommitted":
        with consumer(brokers, group, {"isolation.level": level}) as reader:
            reader.committed([TopicPartition(topic, 0)], WAIT_S)
            for number, partition in enumerate(brokers.cluster.describe("__consumer_offsets")["partitions"]):
                other = next(voter for voter in partition["voters"] if voter != partition["leader"])
                brokers.cluster.cli("topic", "move-leader", "__consumer_offsets", "--partition", number, "--to", other)
            reader.assign([TopicPartition(topic, 0)])
            equal(texts(receive(reader, 1)), ["only"])


class Member:
    """A consumer that remembers what it has read and what was taken from it."""

    def __init__(self, reader: Any, topic: str) -> None:
        self.reader = reader
        self.revoked = 0
        self.read: list[str] = []
        reader.subscribe([topic], on_revoke=self._count)

    def poll(self) -> set[int]:
        """Returns its partitions."""
        for message in self.reader.consume(100, 0.05):
            require(not message.error(), str(message.error()))
            self.read.append(message.value().decode())
        return {each.partition for each in self.reader.assignment()}

    def _count(self, _: object, partitions: Sequence[object]) -> None:
        self.revoked += len(partitions)


def members(brokers: Brokers, topic: str, more: Mapping[str, Any]) -> Callable[..., Any]:
    """Returns a function that adds a member to one group, for a `with` block."""
    group = unique("group")

    @contextlib.contextmanager
    def join(instance: str | None = None) -> Iterator[Member]:
        static = {"group.instance.id": instance} if instance else {}
        with consumer(brokers, group, {"heartbeat.interval.ms": 300, **static, **more}) as reader:
            yield Member(reader, topic)

    return join


def share(*group: Member) -> None:
    """Waits until the members have equal parts of four partitions."""

    def is_even() -> bool:
        parts = [member.poll() for member in group]
        return set().union(*parts) == {0, 1, 2, 3} and all(len(part) == 4 // len(group) for part in parts)

    wait_for(f"{len(group)} members to share the partitions", is_even, WAIT_S, 0)


def rebalance(brokers: Brokers, strategy: str, revoked: int) -> None:
    topic = create(brokers, 4)
    join = members(brokers, topic, {"partition.assignment.strategy": strategy})
    with join() as first:
        share(first)
        with join() as second:
            share(first, second)
            equal(first.revoked, revoked)
            for partition in range(4):
                produce(brokers, topic, [str(partition)], partition=partition)
            for member in first, second:
                eventually(lambda: equal(sorted(member.poll()), sorted(map(int, member.read))))
        share(first)


def eager(brokers: Brokers) -> None:
    rebalance(brokers, "range", revoked=4)


def cooperative(brokers: Brokers) -> None:
    rebalance(brokers, "cooperative-sticky", revoked=2)


def static_members(brokers: Brokers) -> None:
    """A member that restarts gets its partitions back, and the other notices nothing."""
    join = members(brokers, create(brokers, 4), {"session.timeout.ms": 300_000})
    with join("a") as first:
        share(first)
        with join("b") as second:
            share(first, second)
            before = (first.revoked, second.poll())
        with join("b") as second:
            share(first, second)
            equal((first.revoked, second.poll()), before)


def topic_admin(brokers: Brokers) -> None:
    topic, admin = create(brokers, 1, {"retention.ms": "3600000"}), AdminClient(settings(brokers))
    equal(sorted(node.id for node in admin.describe_cluster().result(WAIT_S).nodes), brokers.ids)
    refused(lambda: result(admin.create_topics([NewTopic(topic, 1)])), "TOPIC_ALREADY_EXISTS")
    refused(lambda: result(admin.create_topics([NewTopic("wide", 1, 4)])), "INVALID_REPLICATION_FACTOR")
    change = ConfigEntry("retention.bytes", "5000000", incremental_operation=AlterConfigOpType.SET)
    result(admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=[change])]))
    result(admin.create_partitions([NewPartitions(topic, 3)]))

    def is_changed() -> None:
        config = result(admin.describe_configs([ConfigResource("topic", topic)]))
        equal((config["retention.ms"].value, config["retention.bytes"].value), ("3600000", "5000000"))
        equal(len(result(admin.describe_topics(confluent_kafka.TopicCollection([topic]))).partitions), 3)

    eventually(is_changed, KafkaException)
    produce(brokers, topic, values(10), partition=0)
    equal(result(admin.delete_records([TopicPartition(topic, 0, 4)])).low_watermark, 4)
    equal(result(admin.list_offsets({TopicPartition(topic, 0): OffsetSpec.earliest()})).offset, 4)
    result(admin.delete_topics([topic]))
    eventually(lambda: equal(topic in admin.list_topics(timeout=WAIT_S).topics, False))


def group_admin(brokers: Brokers) -> None:
    topic, group, admin = create(brokers, 4), unique("group"), AdminClient(settings(brokers))

    def is_listed() -> bool:
        listing = admin.list_consumer_groups().result(WAIT_S)
        equal(listing.errors, [])
        return group in [each.group_id for each in listing.valid]

    with consumer(brokers, group, {"client.id": "reader"}) as reader:
        share(Member(reader, topic))
        described = result(admin.describe_consumer_groups([group]))
        seen = [(each.client_id, len(each.assignment.topic_partitions)) for each in described.members]
        equal((described.state.name, seen), ("STABLE", [("reader", 4)]))
        eventually(lambda: equal(is_listed(), True))
        refused(lambda: result(admin.delete_consumer_groups([group])), "NON_EMPTY_GROUP")
    result(admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 2, 7)])]))
    stored = result(admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])).topic_partitions
    equal([(each.topic, each.partition, each.offset) for each in stored], [(topic, 2, 7)])
    result(admin.delete_consumer_groups([group]))
    eventually(lambda: equal(is_listed(), False))


def follower(brokers: Brokers) -> None:
    """With each rack, that rack's broker sends the records."""
    topic, lines = create(brokers), values(100)
    produce(brokers, topic, lines)

    def reads_from(broker: int) -> None:
        reports: list[str] = []
        more = {"client.rack": f"r{broker}", "statistics.interval.ms": 100, "stats_cb": reports.append}
        with consumer(brokers, more=more) as reader:
            reader.assign([TopicPartition(topic, 0, 0)])
            equal(texts(receive(reader, 100)), lines)
            count = len(reports) + 2
            wait_for("statistics", lambda: reader.poll(0.1) or len(reports) >= count, WAIT_S, 0)
            equal(json.loads(reports[-1])["topics"][topic]["partitions"]["0"]["broker"], broker)

    for broker in brokers.ids:
        eventually(lambda: reads_from(broker))


def compaction(brokers: Brokers) -> None:
    """Rewritten batches of each codec can be read, and only the last tombstone stays."""
    if not brokers.is_polyraft:
        return  # Kafka closes no idle segment.
    config = {"cleanup.policy": "compact", "max.compaction.lag.ms": "1000", "delete.retention.ms": "0"}
    topic, last = create(brokers, config=config), []
    for codec in CODECS:
        producer = Producer(settings(brokers, {"compression.type": codec, "linger.ms": 100}))
        for number, line in enumerate(values(50, codec)):
            producer.produce(topic, line, f"{codec}-{number % 20}")
        equal(producer.flush(WAIT_S), 0)
        last += values(50, codec)[-20:]
    for key in ("deleted", "last"):
        producer.produce(topic, None, key)
    equal(producer.flush(WAIT_S), 0)

    def is_compacted() -> None:
        with consumer(brokers, more={"enable.partition.eof": True}) as reader:
            reader.assign([TopicPartition(topic, 0, 0)])
            found = []
            while not (message := reader.poll(WAIT_S)).error():
                found.append((message.value() or b"").decode())
            equal((found, message.offset()), ([*last, ""], 50 * len(CODECS) + 2))

    eventually(is_compacted)


def refusals(brokers: Brokers) -> None:
    if brokers.is_polyraft:
        refused(lambda: create(brokers, 1, {"cleanup.policy": "shred"}), "INVALID_CONFIG", "cleanup.policy")
