"""The operator of one drill: runs blocks of the guide in bash, and checks the cluster after them."""

import json
import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from document import Block, Document
from machines import Machines
from records import PARTITION
from writer import Ledger, Writer, keys

HOME = Path("/run/operator")
DEFINITIONS = Block("Procedures")
STEP_MAX_S = 300
# Writes per keyspace that must be acknowledged after each step.
WRITES_PER_STEP = 3

T = TypeVar("T")


def wait_for(what: str, look: Callable[[], T | None]) -> T:
    """What `look` finds, once it is neither None nor False."""
    until = time.monotonic() + STEP_MAX_S
    while (found := look()) is None or found is False:
        assert time.monotonic() < until, f"{what} never came"
        time.sleep(0.3)
    return found


class Operator:
    """Has the guide, a folder with the binary, and machines with polyraft installed."""

    def __init__(self, guide: Document, deploy: Path, binary: Path) -> None:
        self.guide = guide
        self.ran: set[Block] = {DEFINITIONS, Block("systemd")}
        # The guide's array `host`.
        self.host: dict[int, str] = {}
        self.last_id = 0
        self.machines = Machines()
        self.writer = Writer(lambda: list(self.host.values()))
        shutil.copytree(deploy / "systemd", HOME / "deploy/systemd")
        shutil.copy(binary, HOME / "polyraft")
        os.chdir(HOME)
        os.environ["PATH"] = f"{HOME}:{os.environ['PATH']}"
        self.machines.make_image(f"cd {HOME}\n{guide.blocks[Block('systemd')]}")

    def run(self, heading: str, number: int = 1, **variables: object) -> None:
        """Runs a block, with these variables. With `node`, `other` is another member."""
        self.shell(self.block(heading, number), **variables)

    def block(self, heading: str, number: int = 1) -> str:
        """The commands of a block, which the caller must run."""
        print(f"--- {Block(heading, number)}")
        self.ran.add(Block(heading, number))
        return self.guide.blocks[Block(heading, number)]

    def shell(self, commands: str, **variables: object) -> None:
        """Runs commands behind the guide's definitions, and takes over what they make of `host`."""
        if isinstance(node := variables.get("node"), int):
            variables.setdefault("other", self.other(node))
        host = " ".join(f"[{node}]={machine}" for node, machine in self.host.items())
        settings = " ".join(f"{name}={shlex.quote(str(value))}" for name, value in variables.items())
        print(f"{time.strftime('%T')} host=({host}) {settings}", flush=True)
        save = f"for id in ${{!host[@]}}; do echo $id ${{host[$id]}}; done > {HOME}/hosts"
        script = "\n".join([self.guide.blocks[DEFINITIONS], f"host=({host}) {settings}", commands, save])
        done = subprocess.run(["bash", "-euo", "pipefail", "-c", script], timeout=STEP_MAX_S, check=False)
        assert done.returncode == 0, f"these commands ended with {done.returncode}:\n{commands}"
        rows = (line.split() for line in (HOME / "hosts").read_text().splitlines())
        self.host = {int(node): machine for node, machine in rows}

    def ask(self, node: int, command: str) -> str | None:
        """What a command prints on a node's machine, if it succeeds."""
        asked = ["ssh", self.host[node], command]
        done = subprocess.run(asked, capture_output=True, text=True, timeout=STEP_MAX_S, check=False)
        return done.stdout if done.returncode == 0 else None

    def get(self, node: int, path: str) -> Any:
        """JSON from a node's admin interface."""
        return json.loads(wait_for(f"{path} of node {node}", lambda: self.ask(node, f"curl -fs 127.0.0.1:2381{path}")))

    def other(self, node: int) -> int:
        """The next member after `node`, round the cluster."""
        return min(self.host, key=lambda other: (other <= node, other))

    def is_cut_off(self, node: int) -> bool:
        links = (link for other in self.host if other != node for link in self.get(other, "/status")["peers"])
        return not any(link["node"] == node and link["connected"] for link in links)

    def lost(self, node: int, ledger: Ledger) -> int:
        """How many of these writes a node does not read."""
        count = 0
        for keyspace, written in ledger.items():
            count += len(written - wait_for(f"{keyspace} at node {node}", lambda: keys(self.host[node], keyspace)))
        return count

    def verify(self) -> None:
        """Every keyspace takes writes, every member reads all acknowledged ones, and the consumer skips none."""
        for keyspace, written in self.writer.acknowledged.items():
            wanted = len(written) + WRITES_PER_STEP
            wait_for(f"a write to {keyspace}", lambda: len(written) >= wanted)
        ledger = self.writer.ledger()
        for node in self.host:
            lost = self.lost(node, ledger)
            assert lost == 0, f"node {node} lacks {lost} acknowledged writes"
        consumer = self.writer.consumer
        wait_for("the consumer's last record", lambda: ledger.get(PARTITION, set()) <= consumer.seen)
        assert not consumer.faults, consumer.faults
        consumer.floor = None

    def verify_health(self) -> None:
        """The same; and the cluster has exactly these members, at these addresses, with all their replicas."""
        first = min(self.host)
        self.shell(f"on {first} polyraft cluster check --wait {STEP_MAX_S - 10}s")
        members = [member for member in self.get(first, "/cluster")["nodes"] if member["state"] != "removed"]
        found = {member["node"]: (member["address"], member["state"]) for member in members}
        assert found == {node: (f"{machine}:7400", "member") for node, machine in self.host.items()}, found
        self.verify()
