#!/usr/bin/env python3
"""polyraft beside three Kafka brokers: throughput, latency, processor time and memory.

One system runs at a time, on the same disk. Topics have three replicas and min.insync.replicas=2. `kafka-sync` has
flush.messages=1; `kafka` never syncs. Both use the same brokers, with the heap and flags of kafka-server-start.sh.
The client is Kafka's producer with its defaults and acks=all, in one JVM (Load.java). A warm-up precedes the loads.

Each load runs as fast as it can, where latency is mostly the wait in the producer's 32 MiB buffer, and then at a
moderate rate. Processor time and memory are sums over the three servers, at full speed. `anon` is the peak of anonymous
resident memory; `PSS` includes mapped files. Neither includes the rest of the page cache.

The figures have no verdict. The script fails if a record fails, or if a topic does not hold what was acknowledged.
"""

import argparse
import dataclasses
import json
import select
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from time import monotonic

import script
from cluster import Cluster, require, wait_for
from ports import free_ports
from raw_client import Client
from script import MIB, say
from tools import HERE, KafkaBrokers, java_tool, kafka_version

SYSTEMS: dict[str, dict[str, int]] = {"polyraft": {}, "kafka": {}, "kafka-sync": {"flush.messages": 1}}
PARTITIONS = {"1p": 1, "100p": 100, "1000p": 1000}
RECORD_BYTES = {"100B": 100, "1KiB": 1024}
# Of one run, so that three replicas of a topic fit a small disk.
PAYLOAD_BYTES_MAX = 1280 * MIB
KAFKA_JVM = (
    "-Xmx1G -Xms1G -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35"
    " -XX:+ExplicitGCInvokesConcurrent -XX:MaxInlineLevel=15"
).split()
# Deleted topics leave the disk at once.
KAFKA_SETTINGS = {"log.segment.delete.delay.ms": 100, "log.initial.task.delay.ms": 0}
# The JVM compiles the brokers' code in the background, and needs spare processor time for that.
KAFKA_PACED_WARM_UP_S = 100
HEADING = (
    "| system | partitions | record B | records/s | MiB/s | p99 ms | cores | CPU µs/record | anon MiB | PSS MiB"
    " | moderate: p50 ms | p99 ms | cores |"
)


@dataclass
class Servers:
    bootstrap: str
    pids: list[int]
    folder: Path


@dataclass
class Run:
    acknowledged: int
    errors: int
    per_second: float
    p50_ms: float
    p99_ms: float
    cores: float
    anonymous_bytes: int
    pss_bytes: int


@dataclass
class Row:
    system: str
    partitions: int
    record_bytes: int
    full: Run
    moderate: Run

    def __str__(self) -> str:
        full, moderate = self.full, self.moderate
        return (
            f"| {self.system} | {self.partitions} | {self.record_bytes} | {full.per_second:,.0f}"
            f" | {full.per_second * self.record_bytes / MIB:.1f} | {full.p99_ms:.0f} | {full.cores:.2f}"
            f" | {full.cores * 1e6 / full.per_second:.1f} | {full.anonymous_bytes // MIB} | {full.pss_bytes // MIB}"
            f" | {moderate.p50_ms:.1f} | {moderate.p99_ms:.1f} | {moderate.cores:.2f} |"
        )


class Bench:
    """Owns the client's JVM. Leaving the `with` block kills it."""

    def __init__(self, options: argparse.Namespace, folder: Path) -> None:
        self.options = options
        self.seconds: float = options.seconds or (2 if options.small else 8)
        self.rows: list[Row] = []
        self.log = folder / "client.log"
        command = java_tool(str(HERE / "Load.java"), [], jvm=["-Xms512m", "-Xmx512m", "-XX:+UseParallelGC"])
        with self.log.open("wb") as log:
            self.jvm = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, bufsize=0)

    def __enter__(self) -> Bench:
        return self

    def __exit__(self, *_: object) -> None:
        self.jvm.kill()
        self.jvm.wait()

    def measure(self, servers: Servers, systems: Sequence[str], warm_up_runs: int, paced_warm_up_s: float = 0) -> None:
        client = Client(servers.bootstrap)
        client.create_topic("warm-up", 12)
        warm_at = monotonic() + (0 if self.options.small else paced_warm_up_s)
        while monotonic() < warm_at:
            self._run(servers, "warm-up", 1024, self.options.rate)
        for at in range(1 if self.options.small else warm_up_runs):
            self._run(servers, "warm-up", (100, 1024)[at % 2], 0, PAYLOAD_BYTES_MAX // 3)
        delete(client, servers, "warm-up")
        for name in chosen(self.options, list(PARTITIONS)):
            for system in systems:
                topic, partitions, acknowledged = f"{system}-{name}", PARTITIONS[name], 0
                client.create_topic(topic, partitions, SYSTEMS[system])
                for size in (RECORD_BYTES[each] for each in chosen(self.options, list(RECORD_BYTES))):
                    full = self._run(servers, topic, size, 0)
                    moderate = self._run(servers, topic, size, self.options.rate)
                    acknowledged += full.acknowledged + moderate.acknowledged
                    self.rows.append(Row(system, partitions, size, full, moderate))
                    say(str(self.rows[-1]))
                stored = sum(client.offsets(topic, partitions))
                require(stored == acknowledged, f"{topic} has {stored} records, but {acknowledged} were acknowledged")
                delete(client, servers, topic)

    def _run(self, servers: Servers, topic: str, size: int, rate: int, bytes_max: int = PAYLOAD_BYTES_MAX) -> Run:
        # What the run before has left unwritten must not slow this one.
        subprocess.run(["sync", "--file-system", servers.folder], check=True)
        lead_s, span_s = (1, self.seconds * 0.6) if rate else (self.seconds / 4, self.seconds)
        settings = [f"bootstrap.servers={servers.bootstrap}", "acks=all", *self.options.set]
        if self.options.small:
            settings.append(f"buffer.memory={MIB}")
        assert self.jvm.stdin
        self.jvm.stdin.write(f"{topic} {size} {rate} {lead_s} {span_s} {bytes_max} {' '.join(settings)}\n".encode())
        self._line(servers)
        began, cpu_before = monotonic(), sum(map(script.cpu_seconds, servers.pids))
        _, peak = self._line(servers)
        cores = (sum(map(script.cpu_seconds, servers.pids)) - cpu_before) / (monotonic() - began)
        pss = sum(map(script.pss_bytes, servers.pids))
        run = Run(**json.loads(self._line(servers)[0]), cores=cores, anonymous_bytes=peak, pss_bytes=pss)
        require(run.errors == 0, f"{run.errors} records for {topic} failed:\n{self.log.read_text()[-3000:]}")
        require(run.per_second > 0 or topic == "warm-up", f"no record for {topic} was answered in {span_s} s")
        return run

    def _line(self, servers: Servers) -> tuple[bytes, int]:
        """The client's next line, and the servers' peak of memory until then."""
        assert self.jvm.stdout
        peak, ready = 0, False
        while not ready:
            ready = bool(select.select([self.jvm.stdout], [], [], 0.25)[0])
            peak = max(peak, sum(map(script.anonymous_bytes, servers.pids)))
        line = self.jvm.stdout.readline()
        require(line, f"the client has ended:\n{self.log.read_text()[-3000:]}")
        return line, peak


def delete(client: Client, servers: Servers, topic: str) -> None:
    """Waits until the records have left the disk."""

    def stored() -> bool:
        records = sum(map(script.disk_bytes, servers.folder.glob("data-*/state/files")))
        return records > 0 or any(servers.folder.glob(f"broker*/data/{topic}-*"))

    wait_for(f"a file of {topic}", stored, poll_s=0.5)
    client.delete_topic(topic)
    wait_for(f"the files of {topic} to be deleted", lambda: not stored(), timeout_s=180, poll_s=0.5)


def chosen(options: argparse.Namespace, names: list[str]) -> list[str]:
    return [name for name in names if name in options.only] or (names[:1] if options.small else names)


def ratios(rows: list[Row]) -> Iterator[str]:
    """A table line for each of Kafka's rows, with the ratios of polyraft's figures to its own."""
    own = {(row.partitions, row.record_bytes): row for row in rows if row.system == "polyraft"}
    for theirs in rows:
        ours = own.get((theirs.partitions, theirs.record_bytes))
        if ours is None or ours is theirs:
            continue
        speed = ours.full.per_second / theirs.full.per_second
        p99, moderate = ours.full.p99_ms / theirs.full.p99_ms, ours.moderate.p99_ms / theirs.moderate.p99_ms
        memory = ours.full.anonymous_bytes / theirs.full.anonymous_bytes
        cells = " | ".join(f"{ratio:.2f}" for ratio in (speed, p99, moderate, memory))
        yield f"| {theirs.system} | {ours.partitions} | {ours.record_bytes} | {cells} |"


def check(options: argparse.Namespace, folder: Path) -> None:
    systems, began = chosen(options, list(SYSTEMS)), monotonic()
    say(f"Kafka {kafka_version()}; the moderate rate is {options.rate} records/s\n\n{HEADING}\n{'|---' * 13}|")
    with Bench(options, folder) as bench:
        if "polyraft" in systems:
            with Cluster(options.binary, folder / "polyraft", base_port=options.base_port) as cluster:
                servers = Servers(cluster.bootstrap, [node.pid for node in cluster.nodes], cluster.folder)
                bench.measure(servers, ["polyraft"], warm_up_runs=2)
            for node in cluster.nodes:
                shutil.rmtree(node.data_dir)
        if kafkas := [system for system in systems if system != "polyraft"]:
            ports = free_ports(6, options.base_port)
            with KafkaBrokers(folder / "kafka", ports[:3], ports[3:], KAFKA_SETTINGS, KAFKA_JVM) as brokers:
                servers = Servers(brokers.bootstrap, [each.pid for each in brokers.processes.values()], brokers.folder)
                wait_for("three brokers", lambda: len(Client(servers.bootstrap).brokers()) == 3)
                bench.measure(servers, kafkas, warm_up_runs=18, paced_warm_up_s=KAFKA_PACED_WARM_UP_S)
    if options.json:
        options.json.write_text(json.dumps([dataclasses.asdict(row) for row in bench.rows], indent=1))
    if lines := list(ratios(bench.rows)):
        say("\n| polyraft over | partitions | record B | throughput | p99 | moderate p99 | anon memory |")
        say("\n".join([f"{'|---' * 7}|", *lines]))
    say(f"\n{monotonic() - began:.0f} s")


if __name__ == "__main__":
    parser = script.flags(__doc__)
    parser.add_argument(
        "--only",
        nargs="+",
        default=[],
        choices=[*SYSTEMS, *PARTITIONS, *RECORD_BYTES],
        help="of a kind that is not named, all run; with --small, the first",
    )
    parser.add_argument("--seconds", type=float, help="measured at full speed; default 8")
    parser.add_argument("--rate", type=int, default=2000, help="the moderate rate, in records a second")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting of the producer")
    parser.add_argument("--json", type=Path, help="write all figures to this file")
    script.run(parser.parse_args(), check)
