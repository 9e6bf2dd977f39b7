#!/usr/bin/env python3
"""Transactions a second and their latency: polyraft and a warm Kafka, side by side and in turns.

The client is franz-go (go/load). A transaction writes one record of 1 KiB to each partition of a topic with three replicas, and
commits. The figures are medians, and have no verdict.

`kafka-sync` syncs each write, of its coordinators too. `kafka` syncs none. Both look every 5 ms whether a producer's previous
transaction is complete, until it is. By default they would look every 20 ms, and after 100 ms leave it to the client.
"""

import argparse
import itertools
import statistics
import subprocess
from contextlib import ExitStack
from pathlib import Path

import script
from bench import KAFKA_JVM, KAFKA_SETTINGS
from cluster import Cluster, require, wait_for
from ports import free_ports
from rates import REPLICAS, System, run, wait_until_idle
from raw_client import Client
from script import say
from tools import HERE, KafkaBrokers, kafka_version

SYSTEMS = ["polyraft", "kafka-sync", "kafka"]
COLUMNS = ["commits/s", "p50 ms", "p99 ms", "CPU µs/commit"]
WARM_UP_TURN_S = 15
WARM_UP_TURNS_MAX = 40


def start(name: str, options: argparse.Namespace, folder: Path, stack: ExitStack) -> System:
    if name == "polyraft":
        cluster = stack.enter_context(Cluster(options.binary, folder / name, profile="lan"))
        return System(name, cluster.bootstrap, [node.pid for node in cluster.nodes], [])
    settings = {**KAFKA_SETTINGS, "add.partitions.to.txn.retry.backoff.ms": 5, "add.partitions.to.txn.retry.backoff.max.ms": 9000}
    settings |= {"log.flush.interval.messages": 1} if name == "kafka-sync" else {}
    brokers = stack.enter_context(KafkaBrokers(folder / name, free_ports(REPLICAS), free_ports(REPLICAS), settings, KAFKA_JVM))
    wait_for("three brokers", lambda: len(Client(brokers.bootstrap).brokers()) == REPLICAS)
    say(f"Kafka {kafka_version()}")
    return System(name, brokers.bootstrap, [process.pid for process in brokers.processes.values()], [])


def take_turn(folder: Path, system: System, partitions: int, producers: int, seconds: float) -> list[float]:
    """One figure for each of COLUMNS."""
    flags = ["-for", f"{seconds}s", "-records", str(partitions), "-producers", str(producers)]
    done = run(folder, system, "commits", *flags, "commit")
    wait_until_idle(system)
    commits = done.records / partitions
    return [commits / done.seconds, done.p50_ms, done.p99_ms, 1e6 * done.cpu_seconds / commits]


def warm_up(folder: Path, system: System, partitions: int) -> None:
    """Commits until the last three turns gain less than 5 % on the three before. Many producers make the JVM compile soonest."""
    rates: list[float] = []
    while len(rates) < 6 or sum(rates[-3:]) > 1.05 * sum(rates[-6:-3]):
        require(len(rates) < WARM_UP_TURNS_MAX, f"the rate of {system.name} still rises: {rates}")
        take_turn(folder, system, partitions, 16, WARM_UP_TURN_S / 3)
        rates.append(take_turn(folder, system, 1, 64, WARM_UP_TURN_S)[0])
    say(f"{system.name} is warm; commits/s of 64 producers: {', '.join(f'{rate:.0f}' for rate in rates)}")


def measure(options: argparse.Namespace, folder: Path) -> None:
    subprocess.run(["go", "build", "-C", HERE / "go", "-o", f"{folder}/", "./load"], check=True)
    with ExitStack() as stack:
        systems = [start(name, options, folder, stack) for name in options.only]
        for system in systems:
            Client(system.bootstrap).create_topic("commits", max(options.partitions))
            take_turn(folder, system, max(options.partitions), 4, options.seconds)
            if system.name != "polyraft" and not options.small:
                warm_up(folder, system, max(options.partitions))
        say(f"\n| partitions | producers | system | {' | '.join(COLUMNS)} | each round's commits/s |\n{'|---' * 8}|")
        for load in itertools.product(options.partitions, options.producers):
            rounds = [[take_turn(folder, it, *load, options.seconds) for it in systems] for _ in range(options.rounds)]
            for system, turns in zip(systems, zip(*rounds, strict=True), strict=True):
                medians = " | ".join(f"{statistics.median(column):.4g}" for column in zip(*turns, strict=True))
                say(f"| {load[0]} | {load[1]} | {system.name} | {medians} | {', '.join(f'{turn[0]:.0f}' for turn in turns)} |")


if __name__ == "__main__":
    parser = script.flags(__doc__)
    parser.add_argument("--only", nargs="+", choices=SYSTEMS, default=SYSTEMS[:2], help="default: the first two")
    parser.add_argument("--partitions", nargs="+", type=int, default=[1, 16])
    parser.add_argument("--producers", nargs="+", type=int, default=[1, 16])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=4)
    chosen = parser.parse_args()
    if chosen.base_port:
        parser.error("--base-port is not supported: the systems take free ports")
    if chosen.small:
        chosen.rounds, chosen.seconds = 1, 1
    script.run(chosen, measure)
