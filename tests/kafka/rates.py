#!/usr/bin/env python3
"""polyraft and a warm Kafka, side by side and in turns: writes, reads, delay, processor time, memory and disk.

The client is franz-go (go/load): keyed records of 1 KiB, idempotent, acks=all, no compression. Topics have three replicas.
A round has new topics: a consumer follows a moderate rate, a producer writes at full speed, and a consumer reads that from the
start. The first round is not counted. The figures are medians, and have no verdict.

`polyraft` finds the largest datagram of its path, which on loopback is 6,500 bytes. `polyraft-1452` keeps to Ethernet's size.
`kafka-sync` has flush.messages=1. Kafka's brokers replicate over plain TCP.

With --round-trip, the script makes a network namespace, which needs root. The servers' links then pass go/delay, in packets
of 1,500 bytes. Clients stay on loopback.
"""

from __future__ import annotations

import argparse
import ctypes
import json
import os
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import script
from bench import KAFKA_JVM, KAFKA_PACED_WARM_UP_S, KAFKA_SETTINGS
from cluster import Cluster, require, wait_for
from ports import HOST, free_ports
from raw_client import Client
from script import MIB, say
from tools import HERE, KafkaBrokers, kafka_version

SYSTEMS = ["polyraft", "polyraft-1452", "kafka", "kafka-sync"]
COLUMNS = ["write MiB/s", "CPU µs/record", "read MiB/s", "p99 ms", "memory MiB", "bytes written per byte"]
RECORD_BYTES = 1024
REPLICAS = 3
CLONE_NEWNET = 0x4000_0000
# Servers listen on the first, and reach each other under the second.
NEAR, FAR = "10.77.0.1", "10.77.0.2"


@dataclass
class System:
    name: str
    bootstrap: str
    pids: list[int]
    topic_settings: dict[str, int] = field(default_factory=dict)


@dataclass
class Run:
    """The client's result, and what the servers took meanwhile."""

    records: int
    seconds: float
    p99_ms: float
    cpu_seconds: float
    peak_bytes: int
    written_bytes: int

    def mib_per_second(self) -> float:
        return self.records * RECORD_BYTES / MIB / self.seconds


class FarBrokers(KafkaBrokers):
    """They replicate over the long path, with socket buffers that the kernel sizes."""

    def __init__(self, folder: Path, ports: list[int]) -> None:
        buffers = ["socket.send", "socket.receive", "replica.socket.receive"]
        settings = {
            **KAFKA_SETTINGS,
            **{f"{name}.buffer.bytes": -1 for name in buffers},
            "inter.broker.listener.name": "PEERS",
            "listener.security.protocol.map": ",".join(f"{it}:PLAINTEXT" for it in ("PLAINTEXT", "CONTROLLER", "PEERS")),
        }
        super().__init__(folder, ports[:3], ports[3:], settings, KAFKA_JVM)
        self.peer_ports = free_ports(REPLICAS)

    def _properties(self, index: int, home: Path) -> dict[str, object]:
        properties = super()._properties(index, home)
        for key, host in (("listeners", NEAR), ("advertised.listeners", FAR)):
            properties[key] = f"{properties[key]},PEERS://{host}:{self.peer_ports[index]}"
        return properties


@contextmanager
def long_path(options: argparse.Namespace, folder: Path) -> Iterator[None]:
    """Moves this process to a network namespace of its own, in which FAR leads to NEAR."""
    require(ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0, "--round-trip needs root")
    for words in ("link set lo up", "tuntap add far0 mode tun", f"addr add {NEAR} peer {FAR} dev far0"):
        subprocess.run(["ip", *words.split()], check=True)
    subprocess.run(["ip", "link", "set", "far0", "up", "txqueuelen", "20000"], check=True)
    flags = ["-device", "far0", "-by", f"{options.round_trip / 2}ms", "-loss", str(options.loss / 100)]
    tcp = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text().strip()
    say(f"{options.round_trip:g} ms and {options.loss:g} % loss between the servers; TCP uses {tcp}")
    with subprocess.Popen([folder / "delay", *flags]) as delay:
        try:
            yield
        finally:
            delay.kill()


def start_polyraft(name: str, binary: Path, options: argparse.Namespace, folder: Path, stack: ExitStack) -> System:
    tables = {"limits": {"datagram_bytes_max": 1452}} if name == "polyraft-1452" else {}
    cluster = Cluster(binary, folder / name, tables=tables, profile="wan" if options.round_trip else "lan")
    for node in cluster.nodes if options.round_trip else []:
        text = node.config_file.read_text().replace(f'address = "{HOST}:', f'address = "{FAR}:')
        node.config_file.write_text(text.replace(f'"{node.peer}"', f'"{node.peer.replace(HOST, NEAR)}"'))
    stack.enter_context(cluster)
    return System(name, cluster.bootstrap, [node.pid for node in cluster.nodes])


def start_kafka(options: argparse.Namespace, folder: Path, stack: ExitStack) -> list[System]:
    ports, home = free_ports(6), folder / "kafka"
    near = KafkaBrokers(home, ports[:3], ports[3:], KAFKA_SETTINGS, KAFKA_JVM)
    brokers = stack.enter_context(FarBrokers(home, ports) if options.round_trip else near)
    wait_for("three brokers", lambda: len(Client(brokers.bootstrap).brokers()) == REPLICAS)
    pids = [process.pid for process in brokers.processes.values()]
    plain = System("kafka", brokers.bootstrap, pids)
    Client(plain.bootstrap).create_topic("warm-up", 12)
    run(folder, plain, "warm-up", "-for", f"{1 if options.small else KAFKA_PACED_WARM_UP_S}s", "follow")
    return [plain, System("kafka-sync", brokers.bootstrap, pids, {"flush.messages": 1})]


def written_bytes(pid: int) -> int:
    lines = Path(f"/proc/{pid}/io").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("write_bytes:"))


def run(folder: Path, system: System, topic: str, *arguments: str) -> Run:
    # What the run before has left unwritten must not slow this one.
    os.sync()
    cpu, written, peak = sum(map(script.cpu_seconds, system.pids)), sum(map(written_bytes, system.pids)), 0
    command = [str(folder / "load"), "-brokers", system.bootstrap, "-topic", topic, *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as client:
        while client.poll() is None:
            peak = max(peak, sum(map(script.anonymous_bytes, system.pids)))
            time.sleep(0.1)
        require(client.returncode == 0, f"the client of {system.name} has failed: {' '.join(arguments)}")
        return Run(
            **json.loads(client.communicate()[0]),
            cpu_seconds=sum(map(script.cpu_seconds, system.pids)) - cpu,
            peak_bytes=peak,
            written_bytes=sum(map(written_bytes, system.pids)) - written,
        )


def take_turn(options: argparse.Namespace, folder: Path, system: System, partitions: int, number: int) -> list[float]:
    """One figure for each of COLUMNS."""
    client, topic = Client(system.bootstrap), f"{system.name}-{partitions}-{number}"
    client.create_topic(topic, partitions, system.topic_settings)
    moderate = run(folder, system, topic, "-for", f"{options.seconds / 2}s", "-rate", str(options.rate), "follow")
    full = run(folder, system, topic, "-for", f"{options.seconds}s", "produce")
    read = run(folder, system, topic, "-records", str(moderate.records + full.records), "read")
    client.delete_topic(topic)
    wait_until_idle(system)
    cpu_us, payload = 1e6 * full.cpu_seconds / full.records, full.records * RECORD_BYTES * REPLICAS
    memory = full.peak_bytes / MIB
    return [full.mib_per_second(), cpu_us, read.mib_per_second(), moderate.p99_ms, memory, full.written_bytes / payload]


def wait_until_idle(system: System) -> None:
    """A deletion must not slow the next system."""

    def is_idle() -> bool:
        before = sum(map(script.cpu_seconds, system.pids))
        time.sleep(1)
        return sum(map(script.cpu_seconds, system.pids)) - before < 0.2

    wait_for(f"{system.name} to be idle", is_idle, timeout_s=300)


def measure(options: argparse.Namespace, folder: Path) -> None:
    names = options.only or SYSTEMS
    has_kafka = any(name.startswith("kafka") for name in names)
    subprocess.run(["go", "build", "-C", HERE / "go", "-o", f"{folder}/", "./load", "./delay"], check=True)
    if has_kafka:
        say(f"Kafka {kafka_version()}")  # It fetches the jars while there is a network.
    with ExitStack() as stack:
        if options.round_trip:
            stack.enter_context(long_path(options, folder))
        binaries = {name: options.binary for name in names if name.startswith("polyraft")}
        binaries |= {"against": options.against} if options.against else {}
        systems = [start_polyraft(name, binary, options, folder, stack) for name, binary in binaries.items()]
        systems += [it for it in start_kafka(options, folder, stack) if it.name in names] if has_kafka else []
        for system in systems:
            take_turn(options, folder, system, 12, -1)
        say(f"\n| partitions | system | {' | '.join(COLUMNS)} | each round's write MiB/s |\n{'|---' * 9}|")
        for count in options.partitions:
            rounds = [[take_turn(options, folder, it, count, at) for it in systems] for at in range(options.rounds)]
            for system, turns in zip(systems, zip(*rounds, strict=True), strict=True):
                medians = " | ".join(f"{statistics.median(column):.1f}" for column in zip(*turns, strict=True))
                say(f"| {count} | {system.name} | {medians} | {', '.join(f'{turn[0]:.0f}' for turn in turns)} |")


if __name__ == "__main__":
    parser = script.flags(__doc__)
    parser.add_argument("--only", nargs="+", choices=SYSTEMS, help="default: all")
    parser.add_argument("--against", type=Path, help="another build of polyraft, which takes its turns too")
    parser.add_argument("--partitions", nargs="+", type=int, default=[1, 100])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=6, help="at full speed; half as long at the moderate rate")
    parser.add_argument("--rate", type=int, default=2000, help="the moderate rate, in records a second")
    parser.add_argument("--round-trip", type=float, default=0, metavar="MS", help="between the servers")
    parser.add_argument("--loss", type=float, default=0, metavar="PERCENT", help="of the packets on that path")
    chosen = parser.parse_args()
    if chosen.loss and not chosen.round_trip:
        parser.error(f"--loss {chosen.loss:g} needs --round-trip")
    if chosen.base_port:
        parser.error("--base-port is not supported: the systems take free ports")
    if chosen.small:
        chosen.rounds, chosen.seconds, chosen.rate = 1, 1, 200
    script.run(chosen, measure)
