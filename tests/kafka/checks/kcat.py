"""kcat, with the librdkafka of the system."""

import contextlib
import json
import re
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from checks.rig import CODECS, Brokers, Rig, attempt, contains, equal, eventually, run, unique, values
from cluster import require


def check(rig: Rig) -> str:
    version = re.findall(r"Version (\S+) .*(librdkafka \S+)", run(["kcat", "-V"]))[0]
    steps = [metadata, codecs_and_acks, fields, offsets_by_time, commits, rebalances, follower]
    return f"kcat {' with '.join(version)}: {rig.run_steps(rig.brokers(), steps)}"


def command(brokers: Brokers, words: str) -> list[str]:
    return ["kcat", "-b", brokers.bootstrap, "-m", "60", *words.split()]


def produce(brokers: Brokers, topic: str, lines: Sequence[str], words: str = "-X enable.idempotence=true") -> None:
    run(command(brokers, f"-P -t {topic} {words}"), "".join(f"{line}\n" for line in lines))


def consume(brokers: Brokers, topic: str, words: str = "") -> list[str]:
    return run(command(brokers, f"-C -t {topic} -e -q -X check.crcs=true {words}")).splitlines()


def partition(brokers: Brokers, topic: str) -> Any:
    """The only partition of a topic, once all its replicas are in sync."""

    def read() -> Any:
        partitions = json.loads(run(command(brokers, f"-L -J -t {topic}")))["topics"][0]["partitions"]
        equal([sorted(replica["id"] for replica in each["isrs"]) for each in partitions], [brokers.ids])
        return partitions[0]

    return eventually(read)


def metadata(brokers: Brokers) -> None:
    topic = unique("kcat")
    produce(brokers, topic, ["one"])
    require(partition(brokers, topic)["leader"] in brokers.ids, "the partition has no leader")
    listed = json.loads(run(command(brokers, "-L -J")))
    equal(sorted(broker["name"] for broker in listed["brokers"]), sorted(brokers.bootstrap.split(",")))


def codecs_and_acks(brokers: Brokers) -> None:
    topic, expected = unique("kcat"), ["first"]
    produce(brokers, topic, expected)
    for codec in CODECS:
        for mode in "acks=0", "acks=1", "acks=all", "enable.idempotence=true":
            lines = values(50, f"{codec}-{mode}")
            words = f"-P -t {topic} -X compression.codec={codec} -X {mode} -d msg"
            code, _, log = attempt(command(brokers, words), "\n".join(lines))
            equal(code, 0)
            # librdkafka silently stops compressing for a broker that it takes for too old.
            contains(log, f", {'uncompressed' if codec == 'none' else codec})")
            expected += lines
            eventually(lambda: contains(run(command(brokers, f"-Q -t {topic}:0:-1")), f"offset {len(expected)}\n"))
    equal(consume(brokers, topic), expected)


def fields(brokers: Brokers) -> None:
    """Keys, headers and null values."""
    topic = unique("kcat")
    produce(brokers, topic, ["a:1", "b:"], "-K : -Z -H colour=red -X enable.idempotence=true")
    records = [json.loads(line) for line in consume(brokers, topic, "-J")]
    seen = [(each["offset"], each["key"], each["payload"], each["headers"]) for each in records]
    equal(seen, [(0, "a", "1", ["colour", "red"]), (1, "b", None, ["colour", "red"])])


def offsets_by_time(brokers: Brokers) -> None:
    topic, lines = unique("kcat"), values(20)
    produce(brokers, topic, lines[:12])
    between_ms = int(time.time() * 1000) + 1
    produce(brokers, topic, lines[12:])
    contains(run(command(brokers, f"-Q -t {topic}:0:{between_ms}")), "offset 12\n")
    equal(consume(brokers, topic, f"-o s@{between_ms}"), lines[12:])
    equal(consume(brokers, topic, "-o -3"), lines[-3:])


def commits(brokers: Brokers) -> None:
    topic, group, lines = unique("kcat"), unique("group"), values(30)
    for part in lines[:20], lines[20:]:
        produce(brokers, topic, part)
        equal(run(command(brokers, f"-G {group} -e -q -X auto.offset.reset=earliest {topic}")).split(), part)


@contextlib.contextmanager
def member(brokers: Brokers, words: str) -> Iterator[Path]:
    """A consumer in the background. Yields the file with its records and events."""
    file = brokers.folder / unique("member")
    with file.open("w") as output, subprocess.Popen(command(brokers, words), stdout=output, stderr=output) as process:
        try:
            yield file
        finally:
            process.terminate()


def rebalances(brokers: Brokers) -> None:
    for strategy in "roundrobin", "cooperative-sticky":
        share_two_topics(brokers, f"-u -X partition.assignment.strategy={strategy} -X heartbeat.interval.ms=300")


def share_two_topics(brokers: Brokers, words: str) -> None:
    topics = [unique("kcat"), unique("kcat")]
    for topic in topics:
        produce(brokers, topic, ["early"])
    words = f"-G {unique('group')} {words} -X auto.offset.reset=earliest {' '.join(topics)}"
    with member(brokers, words) as first:
        eventually(lambda: equal(first.read_text().count("early"), 2))
        with member(brokers, words) as second:
            eventually(lambda: contains(second.read_text(), "Reached end of topic"))
            for topic in topics:
                produce(brokers, topic, ["late"])
            eventually(lambda: equal([file.read_text().count("late\n") for file in (first, second)], [1, 1]))


def follower(brokers: Brokers) -> None:
    topic, lines = unique("kcat"), values(10)
    produce(brokers, topic, lines)

    def reads_from(broker: int) -> None:
        records = [json.loads(line) for line in consume(brokers, topic, f"-J -X client.rack=r{broker}")]
        equal([(each["broker"], each["payload"]) for each in records], [(broker, line) for line in lines])

    partition(brokers, topic)
    for broker in brokers.ids:
        eventually(lambda: reads_from(broker))
