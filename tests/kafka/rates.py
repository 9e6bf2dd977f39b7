#!/usr/bin/env python3
"""polyraft and a warm Kafka, side by side and in turns: writes, reads, delay, processor time, memory and disk.

The client is franz-go (go/load): keyed records of 1 KiB, idempotent, acks=all, no compression. Topics have three replicas.
A round has new topics: a consumer follows a moderate rate, a producer writes at full speed, and a consumer reads that from the
start. The first round is not counted. The figures are medians, and have no verdict.

`polyraft` finds the largest datagram of its path, which on loopback is 6,500 bytes. `polyraft-1452` keeps to Ethernet's size.
`kafka-sync` has flush.messages=1. The brokers of `kafka-tls` replicate over TLS, and the others over plain TCP.
Bytes written are those of the block device, so nothing else may write to it meanwhile.

With --disk-rate, each server gets a loop device of that speed, which needs root. A write then includes the time to sync it.

With --round-trip, the script makes a network namespace, which needs root. The servers' links then pass go/delay, in packets
of 1,500 bytes. Clients stay on loopback.
"""

import argparse
import ctypes
import json
import os
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

import script
from bench import KAFKA_JVM, KAFKA_PACED_WARM_UP_S, KAFKA_SETTINGS
from cluster import Cluster, require, wait_for
from disk import enter_own_mounts, slow_disk
from ports import HOST, free_ports
from raw_client import Client
from script import MIB, say
from tools import HERE, KafkaBrokers, kafka_version

SYSTEMS = ["polyraft", "polyraft-1452", "kafka", "kafka-tls", "kafka-sync"]
COLUMNS = ["write MiB/s", "CPU µs/record", "read MiB/s", "p99 ms", "memory MiB", "bytes written per byte"]
RECORD_BYTES = 1024
REPLICAS = 3
DISK_BYTES = 8 << 30
SECTOR_BYTES = 512
CLONE_NEWNET = 0x4000_0000
# Servers listen on the first, and reach each other under the second.
NEAR, FAR = "10.77.0.1", "10.77.0.2"


@dataclass
class System:
    name: str
    bootstrap: str
    pids: list[int]
    data_folders: list[Path]
    topic_settings: dict[str, int] = field(default_factory=dict)


@dataclass
class Run:
    """The client's result, and what the servers took meanwhile."""

    records: int
    seconds: float
    p50_ms: float
    p99_ms: float
    cpu_seconds: float
    peak_bytes: int

    def mib_per_second(self) -> float:
        return self.records * RECORD_BYTES / MIB / self.seconds


class Brokers(KafkaBrokers):
    """They replicate over a listener of their own. The kernel sizes their socket buffers."""

    def __init__(self, folder: Path, is_far: bool, has_tls: bool) -> None:
        buffers = ["socket.send", "socket.receive", "replica.socket.receive"]
        protocol = "SSL" if has_tls else "PLAINTEXT"
        settings = {
            **KAFKA_SETTINGS,
            **{f"{name}.buffer.bytes": -1 for name in buffers},
            **(tls_settings(folder) if has_tls else {}),
            "inter.broker.listener.name": "PEERS",
            "listener.security.protocol.map": f"PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,PEERS:{protocol}",
        }
        super().__init__(folder, free_ports(REPLICAS), free_ports(REPLICAS), settings, KAFKA_JVM)
        self.peer_ports = free_ports(REPLICAS)
        self.peer_hosts = (NEAR, FAR) if is_far else (HOST, HOST)

    def _properties(self, index: int, home: Path) -> dict[str, object]:
        properties = super()._properties(index, home)
        for key, host in zip(("listeners", "advertised.listeners"), self.peer_hosts, strict=True):
            properties[key] = f"{properties[key]},PEERS://{host}:{self.peer_ports[index]}"
        return properties


def tls_settings(folder: Path) -> dict[str, object]:
    """One self-signed certificate for all brokers."""
    store, password = folder.with_suffix(".p12"), "benchmark"
    flags = f"-genkeypair -keyalg EC -dname CN=broker -ext san=ip:{HOST},ip:{FAR} -storepass {password}"
    subprocess.run(["keytool", *flags.split(), "-keystore", store], check=True, capture_output=True)
    values = {"location": store, "password": password, "type": "PKCS12"}
    return {f"ssl.{kind}store.{key}": value for kind in ("key", "trust") for key, value in values.items()}


def limit_disks(homes: list[Path], options: argparse.Namespace, stack: ExitStack) -> None:
    """With --disk-rate, makes each of these folders a link to a disk of its own."""
    for home in homes if options.disk_rate else []:
        home.parent.mkdir(exist_ok=True)
        disk = stack.enter_context(slow_disk(home.with_name(f"disk-of-{home.name}"), DISK_BYTES, options.disk_rate * 10**6))
        (disk.mount / "home").mkdir()
        home.symlink_to(disk.mount / "home")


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
    homes = [node.data_dir for node in cluster.nodes]
    limit_disks(homes, options, stack)
    stack.enter_context(cluster)
    return System(name, cluster.bootstrap, [node.pid for node in cluster.nodes], homes)


def start_kafka(name: str, options: argparse.Namespace, folder: Path, stack: ExitStack) -> System:
    homes = [folder / name / f"broker{number + 1}" for number in range(REPLICAS)]
    limit_disks(homes, options, stack)
    brokers = stack.enter_context(Brokers(folder / name, is_far=options.round_trip > 0, has_tls=name == "kafka-tls"))
    wait_for("three brokers", lambda: len(Client(brokers.bootstrap).brokers()) == REPLICAS)
    system = System(name, brokers.bootstrap, [process.pid for process in brokers.processes.values()], homes)
    Client(system.bootstrap).create_topic("warm-up", 12)
    run(folder, system, "warm-up", "-for", f"{1 if options.small else KAFKA_PACED_WARM_UP_S}s", "follow")
    return system


def written_bytes(system: System) -> int:
    """Syncs first. A process's own count would be too high: it has all of a large folio for each change of it."""
    os.sync()
    devices = {folder.stat().st_dev for folder in system.data_folders}
    files = [Path(f"/sys/dev/block/{os.major(it)}:{os.minor(it)}/stat") for it in devices]
    require(all(it.exists() for it in files), f"{system.data_folders[0]} is not on a block device: choose one with --dir")
    return sum(int(file.read_text().split()[6]) for file in files) * SECTOR_BYTES


def run(folder: Path, system: System, topic: str, *arguments: str, profiles: Path | None = None) -> Run:
    """Runs the client. With `profiles`, that folder gets perf's samples of the servers meanwhile."""
    # What the run before has left unwritten must not slow this one.
    os.sync()
    cpu = sum(map(script.cpu_seconds, system.pids))
    peak = 0
    command = [str(folder / "load"), "-brokers", system.bootstrap, "-topic", topic, *arguments]
    if profiles:
        profiles.mkdir(exist_ok=True)
        samples, pids = profiles / f"{topic}-{arguments[-1]}.data", ",".join(map(str, system.pids))
        command = ["perf", "record", "-q", "-e", "cpu-clock", "-F", "1000", "-p", pids, "-o", str(samples), "--", *command]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as client:
        while client.poll() is None:
            peak = max(peak, sum(map(script.anonymous_bytes, system.pids)))
            time.sleep(0.1)
        require(client.returncode == 0, f"the client of {system.name} has failed: {' '.join(arguments)}")
        return Run(
            **json.loads(client.communicate()[0]),
            cpu_seconds=sum(map(script.cpu_seconds, system.pids)) - cpu,
            peak_bytes=peak,
        )


def take_turn(options: argparse.Namespace, folder: Path, system: System, partitions: int, number: int) -> list[float]:
    """One figure for each of COLUMNS."""
    client, topic = Client(system.bootstrap), f"{system.name}-{partitions}-{number}"
    client.create_topic(topic, partitions, system.topic_settings)
    moderate = run(folder, system, topic, "-for", f"{options.seconds / 2}s", "-rate", str(options.rate), "follow")
    written_before = written_bytes(system)
    began = time.monotonic()
    full = run(folder, system, topic, "-for", f"{options.seconds}s", "produce", profiles=options.profiles)
    if options.disk_rate:
        os.sync()
        full.seconds = time.monotonic() - began
    read = run(folder, system, topic, "-records", str(moderate.records + full.records), "read", profiles=options.profiles)
    written = written_bytes(system) - written_before
    client.delete_topic(topic)
    wait_until_idle(system)
    cpu_us, payload = 1e6 * full.cpu_seconds / full.records, full.records * RECORD_BYTES * REPLICAS
    memory = full.peak_bytes / MIB
    return [full.mib_per_second(), cpu_us, read.mib_per_second(), moderate.p99_ms, memory, written / payload]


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
        if {"kafka", "kafka-sync"} & set(names):
            plain = start_kafka("kafka", options, folder, stack)
            syncing = replace(plain, name="kafka-sync", topic_settings={"flush.messages": 1})
            systems += [it for it in (plain, syncing) if it.name in names]
        if "kafka-tls" in names:
            systems.append(start_kafka("kafka-tls", options, folder, stack))
        for system in systems:
            take_turn(options, folder, system, 12, -1)
        say(f"\n| partitions | system | {' | '.join(COLUMNS)} | each round's write MiB/s |\n{'|---' * 9}|")
        for count in options.partitions:
            rounds = [[take_turn(options, folder, it, count, at) for it in systems] for at in range(options.rounds)]
            for system, turns in zip(systems, zip(*rounds, strict=True), strict=True):
                medians = " | ".join(f"{statistics.median(column):.4g}" for column in zip(*turns, strict=True))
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
    parser.add_argument("--disk-rate", type=int, default=0, metavar="MB", help="that each server's disk writes in a second")
    parser.add_argument("--profiles", type=Path, metavar="DIR", help="keeps samples for tests/shares.sh; needs perf")
    chosen = parser.parse_args()
    if chosen.loss and not chosen.round_trip:
        parser.error(f"--loss {chosen.loss:g} needs --round-trip")
    if chosen.base_port:
        parser.error("--base-port is not supported: the systems take free ports")
    if chosen.small:
        chosen.rounds, chosen.seconds, chosen.rate = 1, 1, 200
    if chosen.disk_rate:
        enter_own_mounts()
    script.run(chosen, measure)
