"""Kafka's VerifiableProducer and VerifiableConsumer as processes, whose output becomes a `History`.

The clients keep their defaults, but for retries and, if they are impatient, for timeouts that let them notice a fault soon.
"""

import json
import subprocess
from collections import Counter
from pathlib import Path
from typing import Any

from cluster import require, wait_for
from history import Assignment, Commit, History, Record
from tools import java_tool

GROUP = "verifiers"
# A producer with the prefix N sends "N.0", "N.1" and so on.
VALUES_PER_PRODUCER = 10**9
IMPATIENT = {
    "request.timeout.ms": 2000,
    "retry.backoff.max.ms": 200,
    "reconnect.backoff.max.ms": 200,
    "metadata.max.age.ms": 2000,
}
PRODUCER = {"enable.idempotence": "true", "retries": 2**31 - 1, "delivery.timeout.ms": 600_000, "max.block.ms": 600_000}
CONSUMER = {"heartbeat.interval.ms": 500, "session.timeout.ms": 6000, "max.poll.interval.ms": 30_000}


class Tool:
    """A running tool, and how far its output has been read."""

    def __init__(self, folder: Path, name: str, main_class: str, arguments: str, settings: dict[str, Any]) -> None:
        self.name = name
        self.assignment = Assignment(0)
        self.errors = folder / f"{name}.errors.log"
        properties, events = folder / f"{name}.properties", folder / f"{name}.log"
        properties.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        command = java_tool(main_class, [*arguments.split(), "--command-config", str(properties)])
        with events.open("wb") as output, self.errors.open("wb") as errors:
            self.process = subprocess.Popen(command, stdout=output, stderr=errors)
        self.output = events.open("rb")
        self.unfinished = b""

    def events(self) -> list[Any]:
        """Those that are new."""
        *lines, self.unfinished = (self.unfinished + self.output.read()).split(b"\n")
        return [json.loads(line) for line in lines if line.startswith(b"{")]

    def ended(self) -> bool:
        return self.process.poll() is not None

    def last_words(self) -> str:
        return f"{self.name} has ended:\n{self.errors.read_text()[-3000:]}"


class Workload:
    """Producers and one group on a topic. Leaving the `with` block kills them."""

    def __init__(self, folder: Path, bootstrap: str, topic: str, partitions: int, is_impatient: bool = True) -> None:
        self.folder, self.partitions = folder, partitions
        self.common = IMPATIENT if is_impatient else {}
        self.target = f"--bootstrap-server {bootstrap} --topic {topic}"
        self.history = History()
        self.tools: list[Tool] = []
        self.producers: list[Tool] = []
        self.consumers: list[Tool] = []
        # By partition: the offset after the last acknowledged record, and the highest confirmed commit.
        self.acknowledged: Counter[int] = Counter()
        self.committed: Counter[int] = Counter()

    def __enter__(self) -> Workload:
        return self

    def __exit__(self, *_: object) -> None:
        for tool in self.tools:
            tool.process.kill()
            tool.process.wait()

    def start_producer(self, rate: int, prefix: int = 0) -> None:
        arguments = f"--throughput {rate} --value-prefix {prefix} --repeating-keys {20 * self.partitions}"
        self.producers.append(self._start("producer", "VerifiableProducer", arguments, PRODUCER))

    def start_consumer(self) -> None:
        self.consumers.append(self._start("consumer", "VerifiableConsumer", f"--group-id {GROUP} --verbose", CONSUMER))

    def stop(self, tool: Tool, kill: bool = False) -> None:
        """Unless it is killed, a producer waits for its answers, and a consumer leaves the group."""
        (self.producers if tool in self.producers else self.consumers).remove(tool)
        if kill:
            tool.process.kill()
        else:
            tool.process.terminate()
        wait_for(f"{tool.name} to end", tool.ended, 120)

    def follow(self) -> None:
        """Adds the tools' new output to the history."""
        for tool in self.tools:
            for event in tool.events():
                self._note(tool, event)
        for tool in self.producers + self.consumers:
            if tool.ended():
                require(False, tool.last_words())

    def wait_progress(self, timeout_s: float = 90) -> float:
        """Waits until each partition has a further record that is acknowledged, read and committed."""
        self.follow()
        return self._wait_committed([self.acknowledged[at] + 1 for at in range(self.partitions)], timeout_s)

    def finish(self) -> None:
        """Stops the producers, lets the group catch up, and stops it."""
        for tool in list(self.producers):
            self.stop(tool)
        self.follow()
        self._wait_committed([self.acknowledged[at] for at in range(self.partitions)], 90)
        for tool in list(self.consumers):
            self.stop(tool)
        self.follow()

    def read_all(self, count: int) -> list[Record]:
        """Reads so many records from the start, with a consumer of a new group."""
        arguments = f"--group-id reader-{len(self.tools)}-{self.folder.name} --verbose --max-messages {count}"
        reader = self._start("reader", "VerifiableConsumer", arguments, {**CONSUMER, "max.poll.records": 5000})
        wait_for(f"a full read of {count} records", reader.ended, 120 + count / 2000)
        log = [record_of(event) for event in reader.events() if event["name"] == "record_data"]
        require(len(log) == count, f"after {len(log)} of {count} records, {reader.last_words()}")
        return log

    def _wait_committed(self, goals: list[int], timeout_s: float) -> float:
        def reached() -> bool:
            self.follow()
            for at, goal in enumerate(goals):
                if min(self.acknowledged[at], self.committed[at]) < goal:
                    state = f"{self.acknowledged[at]} records are acknowledged and {self.committed[at]} committed"
                    raise TimeoutError(f"in partition {at}, {state}, not {goal}")
            return True

        return wait_for("progress", reached, timeout_s)

    def _start(self, role: str, main_class: str, arguments: str, settings: dict[str, Any]) -> Tool:
        settings = {**self.common, **settings}
        tool = Tool(self.folder, f"{role}-{len(self.tools)}", main_class, f"{self.target} {arguments}", settings)
        self.tools.append(tool)
        return tool

    def _note(self, tool: Tool, event: Any) -> None:
        history, name, time_ms = self.history, event["name"], event["timestamp"]
        if name == "producer_send_success":
            record = record_of(event)
            history.acknowledged.append(record)
            self.acknowledged[record.partition] = max(self.acknowledged[record.partition], record.offset + 1)
        elif name == "producer_send_error":
            # A producer that is told to stop may try one more record, which its own client refuses.
            if tool in self.producers or "closed" not in str(event["message"]):
                history.send_errors.append(f"value {event['value']}: {event['exception']}: {event['message']}")
        elif name == "partitions_assigned":
            tool.assignment = Assignment(time_ms)
            history.assignments.append(tool.assignment)
        elif name == "record_data":
            tool.assignment.records.append(record_of(event))
        elif name == "records_consumed":
            history.attempted_commits += [
                Commit(time_ms, each["partition"], each["maxOffset"] + 1) for each in event["partitions"]
            ]
        elif name == "offsets_committed" and event["success"]:
            for each in event["offsets"]:
                history.confirmed_commits.append(Commit(time_ms, each["partition"], each["offset"]))
                self.committed[each["partition"]] = max(self.committed[each["partition"]], each["offset"])


def record_of(event: Any) -> Record:
    prefix, _, number = event["value"].partition(".")
    return Record(event["partition"], event["offset"], int(prefix) * VALUES_PER_PRODUCER + int(number))
