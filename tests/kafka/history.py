#!/usr/bin/env python3
"""The judge of faults.py: what producers were told and consumers saw, against the log as it is in the end.

A value is a number, and a producer sends rising ones. Run this file to test the judge on doctored histories.
"""

import unittest
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple


class Record(NamedTuple):
    partition: int
    offset: int
    value: int


class Commit(NamedTuple):
    """The time is when the consumer had the answer, or when it was about to ask."""

    time_ms: int
    partition: int
    offset: int


@dataclass
class Assignment:
    """What a consumer read between two rebalances."""

    time_ms: int
    records: list[Record] = field(default_factory=list)


@dataclass
class History:
    acknowledged: list[Record] = field(default_factory=list)
    # The producer retries for ever, so none is expected.
    send_errors: list[str] = field(default_factory=list)
    assignments: list[Assignment] = field(default_factory=list)
    attempted_commits: list[Commit] = field(default_factory=list)
    confirmed_commits: list[Commit] = field(default_factory=list)


def judge(history: History, log: list[Record]) -> list[str]:
    """Returns the broken promises. `log` is a full read, made after the group had caught up with the producer."""
    return [*judge_log(history, log), *judge_group(history, log)]


def judge_log(history: History, log: list[Record], restored_ends: list[int] | None = None) -> Iterator[str]:
    """Offsets jump at the ends that a restore has left, and nowhere else."""
    yield from (f"failed: {error}" for error in history.send_errors)
    stored, acknowledged = set(log), set(history.acknowledged)
    yield from (f"lost: {record} was acknowledged" for record in history.acknowledged if record not in stored)
    yield from (f"unacknowledged: {record} is in the log" for record in log if record not in acknowledged)
    counts = Counter(record.value for record in log)
    yield from (f"twice: value {value} is in the log {count} times" for value, count in counts.items() if count > 1)
    for records in by_partition(log):
        if records[0].offset != 0:
            yield f"gap: the log begins with {records[0]}"
        for earlier, later in zip(records, records[1:]):
            must_jump = restored_ends is not None and earlier.offset + 1 == restored_ends[earlier.partition]
            if later.offset <= earlier.offset or (later.offset > earlier.offset + 1) != must_jump:
                yield f"gap: {later} follows {earlier} in the log"
            if later.value < earlier.value:
                yield f"reordered: {later} follows {earlier} in the log"


def judge_group(history: History, log: list[Record]) -> Iterator[str]:
    stored = set(log)
    seen = {record for assignment in history.assignments for record in assignment.records}
    yield from (f"phantom: the group read {record}, which is not in the log" for record in sorted(seen - stored))
    yield from (f"unread: the group never read {record}" for record in log if record not in seen)
    attempted = {(commit.partition, commit.offset) for commit in history.attempted_commits}
    for assignment in history.assignments:
        floors: Counter[int] = Counter()
        for commit in history.confirmed_commits:
            if commit.time_ms < assignment.time_ms:
                floors[commit.partition] = max(floors[commit.partition], commit.offset)
        for records in by_partition(assignment.records):
            first = records[0]
            if first.offset < floors[first.partition]:
                yield f"rewound: a consumer began at {first}, though {floors[first.partition]} was committed"
            if first.offset != 0 and (first.partition, first.offset) not in attempted:
                yield f"uncommitted: a consumer began at {first}, an offset that nobody committed"
            for earlier, later in zip(records, records[1:]):
                if later.offset != earlier.offset + 1:
                    yield f"jumped: a consumer read {later} after {earlier}, without a rebalance"


def by_partition(records: Iterable[Record]) -> Iterable[list[Record]]:
    partitions: dict[int, list[Record]] = {}
    for record in records:
        partitions.setdefault(record.partition, []).append(record)
    return partitions.values()


class JudgeTest(unittest.TestCase):
    """One consumer reads four records, commits two and dies. Another one takes over from there."""

    def setUp(self) -> None:
        self.log = [Record(0, offset, 10 + offset) for offset in range(6)]
        self.first, self.second = Assignment(0, self.log[:4]), Assignment(9, self.log[2:])
        attempts = [Commit(1, 0, 2), Commit(3, 0, 4)]
        self.history = History(list(self.log), [], [self.first, self.second], attempts, [Commit(2, 0, 2)])

    def finds(self, *kinds: str) -> None:
        self.assertEqual({finding.split(":")[0] for finding in judge(self.history, self.log)}, set(kinds))

    def replace_everywhere(self, old: Record, new: Record) -> None:
        for records in (self.log, self.history.acknowledged, self.first.records, self.second.records):
            records[:] = [new if record == old else record for record in records]

    def test_repeats_from_the_last_commit_pass(self) -> None:
        self.finds()

    def test_a_commit_without_an_answer_may_count(self) -> None:
        self.second.records = self.log[4:]
        self.finds()

    def test_a_lost_tail(self) -> None:
        self.history.acknowledged.append(Record(0, 6, 16))
        self.finds("lost")

    def test_another_offset_than_acknowledged(self) -> None:
        self.history.acknowledged[5] = Record(0, 6, 15)
        self.finds("lost", "unacknowledged")

    def test_a_retry_that_was_stored_again(self) -> None:
        for records in (self.log, self.second.records):
            records.append(Record(0, 6, 15))
        self.finds("twice", "unacknowledged")

    def test_records_out_of_order(self) -> None:
        self.replace_everywhere(Record(0, 1, 11), Record(0, 1, 99))
        self.finds("reordered")

    def test_a_gap_in_the_offsets(self) -> None:
        self.replace_everywhere(Record(0, 5, 15), Record(0, 7, 15))
        self.finds("gap", "jumped")

    def test_a_lost_head(self) -> None:
        del self.log[0]
        self.finds("gap", "lost", "phantom")

    def test_a_read_of_what_was_overwritten_later(self) -> None:
        self.first.records[3] = Record(0, 3, 77)
        self.finds("phantom")

    def test_a_group_that_stops_short(self) -> None:
        self.second.records.pop()
        self.finds("unread")

    def test_a_repeat_without_a_rebalance(self) -> None:
        self.second.records += self.log[4:]
        self.finds("jumped")

    def test_a_lost_commit(self) -> None:
        self.history.confirmed_commits.append(Commit(4, 0, 4))
        self.finds("rewound")

    def test_a_start_that_nobody_committed(self) -> None:
        self.second.records = self.log[3:]
        self.finds("uncommitted")

    def test_a_send_that_failed(self) -> None:
        self.history.send_errors.append("OutOfOrderSequenceException")
        self.finds("failed")


if __name__ == "__main__":
    unittest.main()
