"""Kafka's side of a drill: one partition, and a consumer that has no position but its group's committed offset."""

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/kafka"))

from cluster import Failure, require  # noqa: E402
from raw_client import NONE, Client, Reader, batch, whole_batches  # noqa: E402

TOPIC = "events"
# Its name in a ledger, and in a recovery's plan.
PARTITION = f"{TOPIC}/0"
GROUP = "readers"
CALL_MAX_S = 3
VALUE_BYTES = 8
ERRORS = (OSError, Failure)


class Broker(Client):
    """A client that gives up soon, so that the next machine is tried."""

    def __init__(self, machine: str) -> None:
        super().__init__(f"{machine}:9092")

    def call(self, address: str, api: int, version: int, body: bytes, timeout_s: float = CALL_MAX_S) -> Reader:
        return super().call(address, api, version, body, timeout_s)

    def leader(self, topic: str, partition: int) -> str:
        require(partition in self.leaders(topic), "the partition has no leader")
        return self.routes[topic][partition]

    def read(self, offset: int) -> Iterator[tuple[int, str]]:
        """The records from an offset to the end: each one's offset, and its entry in a ledger."""
        while True:
            error, data = self.fetch(TOPIC, 0, offset)
            require(error == NONE, f"Fetch at {offset}: error {error}")
            if not data:
                return
            for offsets, body in whole_batches(data):
                # A batch has one record, which ends with its value and the number of its headers.
                yield offsets.start, f"{body[-VALUE_BYTES - 1 : -1].decode()}@{offsets.start}"
                offset = offsets.stop


def create_topic(machine: str) -> bool:
    """Creates it as a producer would, with the default number of replicas. True once it has a leader."""
    with contextlib.suppress(*ERRORS):
        return bool(Broker(machine).leaders(TOPIC, creates=True))
    return False


def produce(machine: str, number: int) -> str | None:
    """The record's entry in a ledger, if it is acknowledged."""
    value = f"{number:0{VALUE_BYTES}}"
    with contextlib.suppress(*ERRORS):
        ((error, offset),) = Broker(machine).produce(TOPIC, [0], batch([value.encode()]))
        return f"{value}@{offset}" if error == NONE else None
    return None


def stored(machine: str) -> set[str] | None:
    """The entries of all records, if they can be read."""
    with contextlib.suppress(*ERRORS):
        return {entry for _, entry in Broker(machine).read(0)}
    return None


class Consumer:
    """Reads and commits, and notes if an acknowledged commit is lost."""

    def __init__(self) -> None:
        self.seen: set[str] = set()
        self.committed = 0
        # During an announced loss: the offset that must survive it.
        self.floor: int | None = None
        self.faults: list[str] = []

    def poll(self, machine: str) -> None:
        with contextlib.suppress(*ERRORS):
            broker = Broker(machine)
            position = max(0, *broker.committed(GROUP, TOPIC, 1))
            if position < (self.committed if self.floor is None else self.floor):
                self.faults.append(f"the committed offset fell from {self.committed} to {position}")
            self.committed = position
            records = dict(broker.read(position))
            self.seen.update(records.values())
            if records and broker.commit(GROUP, TOPIC, 0, max(records) + 1) == NONE:
                self.committed = max(records) + 1
