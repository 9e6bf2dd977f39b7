"""What every check works with: servers, steps, commands and comparisons.

Promise: waits are on state, and their limit is far above what a slow and busy machine needs.
"""

import argparse
import contextlib
import itertools
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from cluster import PORTS_PER_NODE, Cluster, Failure, require
from ports import free_ports
from tools import KafkaBrokers

T = TypeVar("T")
# The limit of one wait or command.
WAIT_S = 240
# The limit of one step.
STEP_S = 1200
# A refusal must come long before the clients' default timeouts of a minute or more.
REFUSAL_S = 45
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
NUMBERS = itertools.count(1)


@dataclass(frozen=True)
class Brokers:
    """Running servers. Broker N has the rack `rN`."""

    bootstrap: str
    ids: list[int]
    folder: Path
    # None for a real Kafka.
    cluster: Cluster | None

    @property
    def is_polyraft(self) -> bool:
        """A real Kafka refuses less."""
        return self.cluster is not None


class Rig(contextlib.ExitStack):
    """Starts the servers of one check, and ends them when its `with` block is left."""

    def __init__(self, options: argparse.Namespace, folder: Path, only_steps: list[str]) -> None:
        super().__init__()
        self.options = options
        self.folder = folder
        self.only_steps = only_steps
        self.clusters: list[Cluster] = []
        self.next_port: int | None = options.base_port

    def brokers(self) -> Brokers:
        """Three nodes, or what --kafka asks for."""
        if self.options.kafka:
            ids = list(range(1, self.options.kafka + 1))
            selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
            kafka = self.kafka(len(ids), {"replica.selector.class": selector})
            return Brokers(kafka.bootstrap, ids, self.folder, None)
        cluster = self.polyraft(3)
        return Brokers(cluster.bootstrap, [1, 2, 3], self.folder, cluster)

    def polyraft(self, nodes: int, profile: str = "dev", **kafka: object) -> Cluster:
        """Starts a cluster with these keys of [server.kafka]. The election timeout of `dev` outlasts a busy machine's stalls."""
        require(self.options.binary, "this check needs --binary")
        cluster = Cluster(
            self.options.binary,
            self.folder / unique("cluster"),
            nodes,
            base_port=self._take_ports(nodes * PORTS_PER_NODE),
            kafka=kafka,
            profile=profile,
            labels={node: {"rack": f"r{node}"} for node in range(1, nodes + 1)},
        )
        self.clusters.append(self.enter_context(cluster))
        return cluster

    def kafka(self, count: int, settings: Mapping[str, object]) -> KafkaBrokers:
        ports = free_ports(2 * count, self._take_ports(2 * count))
        return self.enter_context(KafkaBrokers(self.folder / "kafka", ports[:count], ports[count:], settings))

    def run_steps(self, subject: T, steps: Sequence[Callable[[T], None]]) -> str:
        """Runs every step, also after one has failed, and ends the nodes that it has started. Returns their names."""
        names = [step.__name__ for step in steps]
        require(set(self.only_steps) <= set(names), f"the steps are {', '.join(names)}")
        chosen = [step for step in steps if step.__name__ in (self.only_steps or names)]
        failures = []
        for step in chosen:
            shared = len(self.clusters)
            try:
                with time_limit(STEP_S):
                    step(subject)
            except Exception:
                failures.append(f"--- {step.__name__}\n{traceback.format_exc()}")
            failures += self.node_faults()
            while len(self.clusters) > shared:
                self.clusters.pop().stop()
        require(not failures, "\n" + "\n".join(failures))
        return ", ".join(step.__name__ for step in chosen)

    def node_faults(self) -> list[str]:
        """Describes the nodes that have ended or panicked."""
        return [
            f"--- node {node.id} has ended or panicked\n{node.log_tail()}"
            for cluster in self.clusters
            for node in cluster.nodes
            if not node.running() or b"panicked" in node.log_file.read_bytes()
        ]

    def _take_ports(self, count: int) -> int | None:
        first = self.next_port
        if first is not None:
            self.next_port = first + count
        return first


@contextlib.contextmanager
def time_limit(seconds: int) -> Iterator[None]:
    def expire(*_: object) -> None:
        raise Failure(f"the step has not ended within {seconds} s")

    signal.signal(signal.SIGALRM, expire)
    signal.alarm(seconds)
    try:
        yield
    finally:
        signal.alarm(0)


def pip(*arguments: object) -> None:
    run([sys.executable, "-m", "pip", "--quiet", *map(str, arguments)], seconds=STEP_S)


def unique(prefix: str) -> str:
    return f"{prefix}-{next(NUMBERS)}"


def values(count: int, prefix: str = "value") -> list[str]:
    """Distinct texts that compress well."""
    return [f"{prefix}-{number:04}-{'x' * 100}" for number in range(count)]


def attempt(command: Sequence[str], text: str = "", seconds: int = WAIT_S, **more: Any) -> tuple[int, str, str]:
    """Runs a command with `text` as its input. Returns its exit code, its output and its errors."""
    try:
        done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=seconds, check=False, **more)
    except subprocess.TimeoutExpired as expired:
        printed = ((expired.stdout or b"") + (expired.stderr or b"")).decode(errors="replace")
        raise Failure(f"{' '.join(command)} has not ended within {seconds} s:\n{printed[-3000:]}") from None
    return done.returncode, done.stdout, done.stderr


def run(command: Sequence[str], text: str = "", seconds: int = WAIT_S, **more: Any) -> str:
    """Returns the output of a command that must succeed."""
    code, output, errors = attempt(command, text, seconds, **more)
    require(code == 0, f"{' '.join(command)} ended with {code}:\n{output[-3000:]}{errors[-3000:]}")
    return output


def equal(seen: object, expected: object) -> None:
    require(seen == expected, f"expected {expected!r:.600}\n     but got {seen!r:.600}")


def contains(text: str, *parts: str) -> None:
    for part in parts:
        require(part in text, f"expected {part!r} in:\n{text[-3000:]}")


def eventually(check: Callable[[], T], *also_retried: type[Exception]) -> T:
    """Repeats a check until it raises no Failure: as in Kafka, a broker may learn of a change a little later."""
    deadline = time.monotonic() + WAIT_S
    retried: tuple[type[Exception], ...] = (Failure, *also_retried)
    while True:
        try:
            return check()
        except retried:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.1)


def refused(action: Callable[[], object], *parts: str) -> None:
    """The action must soon raise a client's error that has these parts in its type or text."""
    began = time.monotonic()
    try:
        action()
    except Exception as error:
        contains(f"{error!r} {error}", *parts)
        require(time.monotonic() - began < REFUSAL_S, f"the refusal took over {REFUSAL_S} s: {error!r}")
    else:
        raise Failure(f"expected a refusal with {parts}, but it succeeded")
