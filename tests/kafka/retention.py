#!/usr/bin/env python3
"""Retention holds the disk at its limit, and a full disk recovers by itself. Needs root, for small disks.

`size`: a topic with retention.bytes takes ten times that volume, which is more than its disks hold.

`full-*`: records fill the disks. Producers get KAFKA_STORAGE_ERROR, while consumers read and commit. Then
retention.ms (`-time`) or DeleteRecords (`-delete`) makes room, and producers go on. No node restarts.

`foreign-*`: the same, but another program's file takes the disks' last byte, and stays.

`one-*`: records fill only one replica's disk, and producers go on. Its node leaves room for deletions after a restart too. The
partition is whole again after DeleteRecords (`-delete`), or once the balancer has moved that replica to a fourth node (`-move`).

`absent`: one node is stopped, and many partitions take more records than the other disks hold. None is refused, and the node catches up.
"""

import argparse
import random
import time
from collections import Counter
from functools import partial
from pathlib import Path

import script
from cluster import Cluster, Node, require, wait_for
from disk import Disk, enter_own_mounts, on_disks
from raw_client import (
    EARLIEST,
    NONE,
    NOT_LEADER_OR_FOLLOWER,
    OFFSET_OUT_OF_RANGE,
    REQUEST_TIMED_OUT,
    STORAGE_ERROR,
    Client,
    batch,
    whole_batches,
)
from script import MIB, mebibytes, say

CASES = ["size", "full-time", "full-delete", "foreign-time", "foreign-delete", "one-delete", "one-move", "absent"]
TOPIC = "retained"
RECORDS_PER_BATCH = 16
# The time that a file may outlive its limit: until the next sweep, and the flush after that.
DELAY_MAX_S = 15
# A node with a full disk knows by then which of its replicas may catch up.
RESTARTED_S = 10
DISK_BYTES = {"size": 1200 * MIB, "full": 320 * MIB, "foreign": 512 * MIB, "one": 2048 * MIB, "absent": 640 * MIB}


class Writer:
    """Sends one batch of 256 KiB again and again to the topic's only partition."""

    def __init__(self, cluster: Cluster, settings: dict[str, int]) -> None:
        self.client = Client(cluster.bootstrap)
        self.client.create_topic(TOPIC, 1, settings)
        self.acknowledged: list[int] = []
        self.errors: Counter[int] = Counter()
        self.renew()

    def renew(self) -> None:
        """Later records have the timestamp of this moment."""
        self.batch = batch([random.Random(at).randbytes(16 << 10) for at in range(RECORDS_PER_BATCH)])

    @property
    def written_bytes(self) -> int:
        return len(self.acknowledged) * len(self.batch)

    def write(self) -> int:
        [(error, offset)] = self.client.produce(TOPIC, [0], self.batch)
        if error == NONE:
            self.acknowledged.append(offset)
        else:
            self.errors[error] += 1
            self.client.leaders(TOPIC)
        return error

    def span(self) -> range:
        return range(self.client.offsets(TOPIC, 1, EARLIEST)[0], self.client.offsets(TOPIC, 1)[0])

    def _fetch(self, offset: int) -> tuple[int, bytes]:
        """Follows the leader for 10 s, as a consumer does: a node without a free byte gives up its leaderships."""
        for _ in range(50):
            error, records = self.client.fetch(TOPIC, 0, offset, 4 * MIB)
            if error != NOT_LEADER_OR_FOLLOWER:
                break
            time.sleep(0.2)
            self.client.leaders(TOPIC)
        return error, records

    def read_back(self) -> range:
        """Checks that the partition has no gap, and every acknowledged batch from its start on.

        Retention may overtake the read. The answer then has the later start, which the caller judges.
        """
        span = self.span()
        offset = span.start
        while offset < span.stop:
            error, records = self._fetch(offset)
            if error == OFFSET_OUT_OF_RANGE and offset < (start := self.span().start):
                offset, span = start, range(start, span.stop)
                continue
            require(error == NONE and records, f"a fetch at {offset} of {span} gives error {error}, and no record")
            for offsets, content in whole_batches(records):
                require(offsets.start == offset, f"a batch begins at {offsets.start}, not at {offset}")
                require(content[44:] == self.batch[61:], f"the batch at {offset} has other records than were sent")
                offset = offsets.stop
        require(self.acknowledged == sorted(set(self.acknowledged)), "acknowledged offsets do not rise")
        require(self.acknowledged[-1] < span.stop, f"{self.acknowledged[-1]} was acknowledged, but is beyond {span}")
        return span


def check(options: argparse.Namespace, folder: Path) -> None:
    for case in options.only or CASES:
        say(f"{case}:")
        nodes = 4 if case == "one-move" else 3
        tables = {"balance": {"check_disk": case == "one-move"}}
        cluster = Cluster(options.binary, folder / case, nodes, base_port=options.base_port, tables=tables)
        with on_disks(cluster, DISK_BYTES[case.split("-")[0]]) as disks:
            if case == "size":
                keep_size(cluster, options.small)
            elif case == "absent":
                write_without_one(cluster, disks)
            elif case.startswith("one"):
                fill_one(cluster, disks, case)
            else:
                fill_and_recover(cluster, list(disks.values()), case, options.retention_seconds)
            for node in cluster.nodes:
                require(node.running(), f"node {node.id} has ended:\n{node.log_tail()}")


def record_bytes(cluster: Cluster) -> list[int]:
    return [script.disk_bytes(node.records_dir) for node in cluster.nodes]


def keep_size(cluster: Cluster, small: bool) -> None:
    limit, seconds = (8 * MIB, 40) if small else (128 * MIB, 120)
    segment, rate = limit // 8, 10 * limit / seconds
    writer = Writer(cluster, {"retention.bytes": limit, "segment.bytes": segment})
    began, peak, disk_peak = time.monotonic(), 0, 0
    while writer.written_bytes < 10 * limit:
        time.sleep(max(0, began + writer.written_bytes / rate - time.monotonic()))
        require(writer.write() == NONE, f"after {writer.written_bytes} bytes, errors: {dict(writer.errors)}")
        peak = max(peak, *record_bytes(cluster))
        disk_peak = max(disk_peak, *(script.disk_bytes(node.data_dir) for node in cluster.nodes))
    say(f"  {mebibytes([writer.written_bytes])} in {time.monotonic() - began:.0f} s; limit {mebibytes([limit])}")
    say(f"  most on a node: {mebibytes([peak])} of records, {mebibytes([disk_peak])} with journal and state")
    # As in Kafka, a file is deleted only if the others still have the limit.
    kept_max = limit + segment + MIB
    waited = wait_for("the records to shrink to the limit", lambda: max(record_bytes(cluster)) <= kept_max, poll_s=0.5)
    say(f"  {waited:.1f} s after the last write: {mebibytes(record_bytes(cluster))} of records")
    require(peak >= limit, f"no node's files ever had the limit, only {peak} bytes")
    require(peak <= kept_max + rate * DELAY_MAX_S, f"records outlived the limit by over {DELAY_MAX_S} s")
    kept = len(writer.read_back()) // RECORDS_PER_BATCH * len(writer.batch)
    require(kept >= limit - len(writer.batch), f"only {kept} bytes are left, and retention.bytes is {limit}")


def fill_and_recover(cluster: Cluster, disks: list[Disk], case: str, retention_s: int) -> None:
    by_time = case.endswith("time")
    writer = Writer(cluster, {"segment.bytes": 8 * MIB, "retention.ms": retention_s * 1000 if by_time else -1})
    expiry = time.monotonic() + retention_s
    if case.startswith("foreign"):
        # More than a node keeps free, so that deleting them is enough.
        while writer.written_bytes < 128 * MIB:
            require(writer.write() != STORAGE_ERROR, f"the disks are full after only {writer.written_bytes} bytes")
        for disk in disks:
            disk.fill()
    wait_for("KAFKA_STORAGE_ERROR", lambda: writer.write() == STORAGE_ERROR, 300, 0)
    say(f"  refused after {mebibytes([writer.written_bytes])}; free: {mebibytes(disk.free_bytes() for disk in disks)}")
    # The leader moves away from a disk that is full before the others.
    retried = {STORAGE_ERROR, REQUEST_TIMED_OUT, NOT_LEADER_OR_FOLLOWER}
    require(set(writer.errors) <= retried, f"errors by code: {dict(writer.errors)}")
    span = consume(writer)
    require(not by_time or time.monotonic() < expiry, "the records expired too soon: raise --retention-seconds")
    require(span.start == 0, f"records before {span.start} are gone too early")
    if by_time:
        time.sleep(expiry - time.monotonic())
    else:
        error = writer.client.delete_records(TOPIC, 0, span.stop - RECORDS_PER_BATCH)
        require(error == NONE, f"DeleteRecords gives error {error}")
    recover(cluster, writer)
    say(f"  free: {mebibytes(disk.free_bytes() for disk in disks)}; errors by code: {dict(writer.errors)}")


def fill_one(cluster: Cluster, disks: dict[int, Disk], case: str) -> None:
    writer = Writer(cluster, {"segment.bytes": 8 * MIB, "retention.ms": -1})
    full = next(node for node in cluster.nodes if node.kafka == writer.client.leaders(TOPIC)[0])
    cluster.cli("balance", "--pause")
    disks[full.id].leave(300 * MIB)
    while writer.written_bytes < 400 * MIB:
        wait_for("a write beside one full disk", lambda: writer.write() == NONE, 30, 0.2)
    behind = script.disk_bytes(full.records_dir)
    require(behind < 300 * MIB and not writer.errors[STORAGE_ERROR], f"{behind} bytes; errors: {dict(writer.errors)}")
    say(f"  node {full.id} has fallen behind at {mebibytes([behind])} of {mebibytes([writer.written_bytes])}")
    # With the larger amount it begins a snapshot, which does not fit.
    for free, allowed in ((40 * MIB, 8 * MIB), (112 * MIB, 104 * MIB)):
        taken = taken_after_restart(full, disks[full.id], free)
        require(taken < allowed, f"after a restart with {free} free bytes, node {full.id} has taken {taken}")
    began = time.monotonic()
    if case == "one-move":
        cluster.cli("balance", "--apply")
    else:
        error = writer.client.delete_records(TOPIC, 0, writer.acknowledged[-1])
        require(error == NONE, f"DeleteRecords gives error {error}")
    wait_for("the full node to delete its files", lambda: script.disk_bytes(full.records_dir) <= 24 * MIB, 180, 0.5)
    cluster.wait_healthy()
    took_s, span = time.monotonic() - began, writer.read_back()
    start = 0 if case == "one-move" else writer.acknowledged[-1]
    require(span.start == start, f"the partition starts at {span.start}, not at {start}")
    say(f"  the partition is whole after {took_s:.0f} s, with {len(span)} records")


def taken_after_restart(node: Node, disk: Disk, free_bytes: int) -> int:
    """The most that it takes of the free bytes and of its own reserve."""

    def room() -> int:
        return disk.free_bytes() + (node.data_dir / "reserve").stat().st_size

    node.stop()
    disk.leave(free_bytes)
    before = least = room()
    node.start()
    end = time.monotonic() + RESTARTED_S
    while time.monotonic() < end:
        least = min(least, room())
        time.sleep(0.1)
    say(f"  after a restart with {mebibytes([free_bytes])} free, it has taken {mebibytes([before - least])}")
    return before - least


def write_without_one(cluster: Cluster, disks: dict[int, Disk]) -> None:
    partitions, rounds = 48, 60
    client = Client(cluster.bootstrap)
    client.create_topic(TOPIC, partitions, {"retention.bytes": MIB // 2, "segment.bytes": MIB})
    cluster.wait_healthy()
    absent = cluster.nodes[-1]
    absent.stop()
    records, free_min = batch([random.randbytes(256 << 10)]), DISK_BYTES["absent"]

    def is_taken(partition: int) -> bool:
        client.leaders(TOPIC)
        [(error, _)] = client.produce(TOPIC, [partition], records)
        require(error != STORAGE_ERROR, f"records are refused; free: {mebibytes(disk.free_bytes() for disk in disks.values())}")
        return error == NONE

    for _ in range(rounds):
        for partition in range(partitions):
            wait_for("a write without one node", partial(is_taken, partition), 30)
        free_min = min(free_min, *(disk.free_bytes() for disk in disks.values()))
        # Retention must keep up.
        time.sleep(1)
    say(f"  {mebibytes([rounds * partitions * len(records)])} were taken; least free: {mebibytes([free_min])}")
    absent.start()
    cluster.wait_healthy()


def consume(writer: Writer) -> range:
    span = writer.read_back()
    error = writer.client.commit("readers", TOPIC, 0, span.stop)
    require(error == NONE, f"OffsetCommit gives error {error} while the disks are full")
    require(writer.client.committed("readers", TOPIC, 1) == [span.stop], "the committed offset is not there")
    say(f"  a consumer read all {len(span)} records, and committed")
    return span


def recover(cluster: Cluster, writer: Writer) -> None:
    began = time.monotonic()
    writer.renew()
    wait_for("every node to delete its files", lambda: max(record_bytes(cluster)) <= 24 * MIB, 90, 0.5)
    wait_for("a write to be taken again", lambda: writer.write() == NONE, 90, 0.5)
    say(f"  writes are taken again {time.monotonic() - began:.1f} s after the records were due")
    for _ in range(32):
        require(writer.write() == NONE, f"writes fail again; errors by code: {dict(writer.errors)}")
    require(writer.read_back().start <= writer.acknowledged[-33], "new records are gone")
    cluster.wait_healthy()


if __name__ == "__main__":
    parser = script.flags(__doc__)
    parser.add_argument("--only", nargs="+", choices=CASES)
    parser.add_argument("--retention-seconds", type=int, default=45, help="must be longer than filling a disk takes")
    arguments = parser.parse_args()
    enter_own_mounts()
    script.run(arguments, check)
