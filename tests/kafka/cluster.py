"""A cluster of real `polyraft node` processes on loopback, for the scripts of this folder.

    with Cluster(binary, folder, nodes=3, kafka={"auto_create_topics": False}) as cluster:
        print(cluster.bootstrap)
        cluster.nodes[0].kill()
        cluster.nodes[0].start()
        cluster.wait_healthy()

Promise: leaving the `with` block ends every node. Each node's output is in FOLDER/node-ID.log.
Not here: Kafka's own programs (tools.py).
"""

import json
import secrets
import signal
import subprocess
import time
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from ports import HOST, free_ports

PORTS_PER_NODE = 4
# Never through a proxy that the environment names.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Failure(Exception):
    """A check did not hold, or the cluster could not be had."""


def require(condition: object, message: str) -> None:
    """Like `assert`, which `python -O` would skip."""
    if not condition:
        raise Failure(message)


def wait_for(what: str, condition: Callable[[], object], timeout_s: float = 60, poll_s: float = 0.1) -> float:
    """Waits until the condition holds, and returns the seconds that took. An OSError counts as "not yet"."""
    began = time.monotonic()
    while True:
        reason = ""
        try:
            if condition():
                return time.monotonic() - began
        except OSError as error:
            reason = f": {error}"
        require(time.monotonic() - began < timeout_s, f"waited {timeout_s:g} s for {what}{reason}")
        time.sleep(poll_s)


def toml(value: object) -> str:
    """A value as inline TOML."""
    if isinstance(value, Mapping):
        return "{ " + ", ".join(f"{key} = {toml(item)}" for key, item in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(map(toml, value)) + "]"
    return json.dumps(str(value) if isinstance(value, Path) else value)


class Metrics(dict[str, float]):
    """The samples of /metrics, by name with labels as printed there."""

    def total(self, name: str, **labels: str) -> float:
        """The sum over the series of this name that have these labels. Fails if the name is unknown."""
        series = [key for key in self if key.partition("{")[0] == name]
        require(series, f"there is no metric {name}")
        wanted = [f'{label}="{value}"' for label, value in labels.items()]
        return sum(self[key] for key in series if all(label in key for label in wanted))

    def since(self, earlier: Metrics) -> Metrics:
        """What each sample has gained."""
        return Metrics({key: value - earlier.get(key, 0) for key, value in self.items()})


class Node:
    """One process. Its ports and data directory stay the same over restarts."""

    def __init__(self, node_id: int, command: list[str], folder: Path, ports: Sequence[int], token: str) -> None:
        self.id = node_id
        self.config_file = folder / f"node-{node_id}.toml"
        self.log_file = folder / f"node-{node_id}.log"
        self.data_dir = folder / f"data-{node_id}"
        self.records_dir = self.data_dir / "state" / "files"
        self.peer, self.etcd, self.admin, self.kafka = (f"{HOST}:{port}" for port in ports)
        self.command = [*command, "--config", str(self.config_file)]
        self.token = token
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        if self.process is None:
            raise Failure(f"node {self.id} is not started")
        return self.process.pid

    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def start(self) -> None:
        """Starts the process, and does not wait for it."""
        require(not self.running(), f"node {self.id} runs already")
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self) -> None:
        """kill -9."""
        self.stop(signal.SIGKILL)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        if self.process is not None:
            self.process.send_signal(how)
            self.process.wait(120)
            self.process = None

    def restart(self) -> None:
        self.stop()
        self.start()
        self.wait_ready()

    def wait_ready(self, timeout_s: float = 120) -> None:
        def ready() -> bool:
            require(self.running(), f"node {self.id} has ended:\n{self.log_tail()}")
            self.http("GET", "/readyz")
            return True

        wait_for(f"node {self.id} to be ready", ready, timeout_s)

    def log_tail(self, lines: int = 15) -> str:
        return "\n".join(self.log_file.read_text(errors="replace").splitlines()[-lines:])

    def http(self, method: str, path: str, body: object = None) -> str:
        """Calls the admin interface with the strongest token. A status of 400 or more raises an OSError."""
        data = None if body is None else json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        request = urllib.request.Request(f"http://{self.admin}{path}", data, headers, method=method)
        with HTTP.open(request, timeout=30) as response:
            return str(response.read().decode())

    def metrics(self) -> Metrics:
        lines = (line for line in self.http("GET", "/metrics").splitlines() if line and line[0] != "#")
        return Metrics({name: float(value) for name, _, value in (line.rpartition(" ") for line in lines)})

    def inject(self, **fault: object) -> None:
        """Needs `chaos=True`. For example: inject(kind="link", peer=2, direction="both", cut=True)."""
        self.http("POST", "/chaos/faults", fault)

    def heal(self) -> int:
        """Ends the injected faults, and returns how often they had struck."""
        in_force = [fault for fault in json.loads(self.http("GET", "/chaos/faults")) if fault["ended_ms"] is None]
        self.http("DELETE", "/chaos/faults")
        return sum(sum(fault["effects"].values()) for fault in in_force)


class Cluster:
    """Nodes 1 to N with certificates and an admin token. Entering the `with` block starts them."""

    def __init__(
        self,
        binary: Path | str,
        folder: Path | str,
        nodes: int = 3,
        *,
        base_port: int | None = None,
        kafka: Mapping[str, object] | None = {},
        labels: Mapping[int, Mapping[str, object]] = {},
        tables: Mapping[str, Mapping[str, object]] = {},
        chaos: bool = False,
        profile: str = "lan",
        wrapper: Sequence[str] = (),
    ) -> None:
        """
        `kafka` has further keys of [server.kafka]; None leaves the table out. `labels` are by node id.
        `tables` has further keys by table, such as {"balance": {"leader_delay": "1s"}}. `wrapper` is a
        command that executes each node, such as ["eatmydata"]. A node takes four ports from `base_port` on.
        """
        self.binary = str(Path(binary).resolve())
        self.folder = Path(folder).resolve()
        self.folder.mkdir(parents=True, exist_ok=True)
        self.token_file = self.folder / "token"
        self.token_file.touch(0o600)
        token = secrets.token_hex(24)
        self.token_file.write_text(token)
        command = [*wrapper, self.binary, "node"]
        if chaos:
            command += ["--chaos", "--chaos-token-file", str(self.token_file)]
        ports = free_ports(nodes * PORTS_PER_NODE, base_port)
        self.nodes = [
            Node(at + 1, command, self.folder, ports[at * PORTS_PER_NODE :][:PORTS_PER_NODE], token)
            for at in range(nodes)
        ]
        self._run("certs", "init", "--cluster", "test", "--dir", self.folder / "certs")
        for node in self.nodes:
            self._run("certs", "issue", "--dir", self.folder / "certs", "--node", node.id)
            own = {**tables, "labels": labels.get(node.id, {})}
            if kafka is not None:
                own["server.kafka"] = {"listen": node.kafka, **kafka}
            self._configure(node, profile, own)

    def __enter__(self) -> Cluster:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def bootstrap(self) -> str:
        """The value of `bootstrap.servers`."""
        return ",".join(node.kafka for node in self.nodes)

    def node(self, node_id: int) -> Node:
        return self.nodes[node_id - 1]

    def start(self) -> None:
        """Starts the nodes that are not started, and waits until all are ready."""
        for node in self.nodes:
            if node.process is None:
                node.start()
        for node in self.nodes:
            node.wait_ready()

    def stop(self) -> None:
        """Kills all nodes. For an orderly stop, see `Node.stop`."""
        for node in self.nodes:
            node.kill()

    def wait_healthy(self, timeout_s: int = 120) -> None:
        """Waits until every group has all of its replicas."""
        self.cli("cluster", "check", "--wait", f"{timeout_s}s")

    def cli(self, *arguments: object) -> str:
        """Runs `polyraft ARGUMENTS` against the first running node, with the token. Returns its output."""
        return self._run(*self.cli_arguments(*arguments))

    def cli_arguments(self, *arguments: object) -> list[str]:
        """Those that `cli` gives to the binary."""
        node = next((node for node in self.nodes if node.running()), self.nodes[0])
        return [str(it) for it in (*arguments, "--admin", node.admin, "--token-file", self.token_file)]

    def describe(self, topic: str) -> Any:
        return json.loads(self.cli("topic", "describe", topic, "--json"))

    def _run(self, *arguments: object) -> str:
        command = [self.binary, *map(str, arguments)]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        require(done.returncode == 0, f"{' '.join(command)} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout

    def _configure(self, node: Node, profile: str, further: Mapping[str, Mapping[str, object]]) -> None:
        certs = self.folder / "certs"
        tables: dict[str, Mapping[str, object]] = {
            "": {"node_id": node.id, "data_dir": node.data_dir, "listen": node.peer},
            "tls": {
                "ca": certs / "ca.pem",
                "cert": certs / f"node-{node.id}.pem",
                "key": certs / f"node-{node.id}.key",
            },
            "cluster": {
                "name": "test",
                "profile": profile,
                "nodes": [{"id": each.id, "address": each.peer} for each in self.nodes],
                "groups": [{"id": 1, "name": "default"}],
            },
            "server": {"client_listen": node.etcd, "admin_listen": node.admin},
            "server.admin_access": {"destroy_token_file": self.token_file},
            # The machine's other programs may have filled its disk.
            "balance": {"check_disk": False},
        }
        for name, keys in further.items():
            tables[name] = {**tables.get(name, {}), **keys}
        lines = []
        for name, keys in tables.items():
            lines += [f"[{name}]"] if name else []
            lines += [f"{key} = {toml(value)}" for key, value in keys.items()]
        node.config_file.write_text("\n".join(lines) + "\n")
