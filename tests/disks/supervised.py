"""Three nodes under a service manager, and an operator's calls that may fail.

Promise: a node that ends by itself, or keeps failing /livez, is started again, and `ends` records it.
"""

import http.client
import json
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from cluster import Cluster, Failure, Node, require, wait_for

OK, UNAVAILABLE, NO_ANSWER = 200, 503, 0
RESTART_AFTER_S = 0.25
PROBE_INTERVAL_S = 1
FAILED_PROBES_MAX = 3
# Above the nodes' own deadline for a call.
CALL_MAX_S = 6
# Set at a signal, so that all jobs stop waiting.
INTERRUPTED = threading.Event()


def within(timeout_s: float, condition: Callable[[], object], poll_s: float = 0.1) -> bool:
    """Whether the condition comes to hold in time."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if INTERRUPTED.wait(poll_s):
            raise KeyboardInterrupt
        if time.monotonic() > deadline:
            return False
    return True


def call(address: str, path: str, body: object = None, headers: Mapping[str, str] = {}) -> tuple[int, str]:
    """Posts the body as JSON, or else gets the path. Returns the status and the text, also of an error."""
    method, data = ("GET", None) if body is None else ("POST", json.dumps(body).encode())
    try:
        with closing(http.client.HTTPConnection(address, timeout=CALL_MAX_S)) as connection:
            connection.request(method, path, data, {"Content-Type": "application/json", **headers})
            response = connection.getresponse()
            return response.status, response.read().decode(errors="replace")
    except (OSError, http.client.HTTPException) as error:
        return NO_ANSWER, repr(error)


def admin(node: Node, path: str, body: object = None) -> tuple[int, str]:
    return call(node.admin, path, body, {"Authorization": f"Bearer {node.token}"})


def replicas(node: Node) -> list[Any]:
    """The status of each replica on the node; none if it does not answer."""
    status, text = admin(node, "/groups?top=1000")
    return list(json.loads(text)["groups"]) if status == OK else []


class SupervisedCluster(Cluster):
    def __init__(
        self, binary: Path, folder: Path, base_port: int | None, election_timeout: str, timeout_s: float
    ) -> None:
        """`timeout_s` bounds each command, and each wait for the cluster."""
        tables: dict[str, Mapping[str, object]] = {
            "cluster.timing": {"election_timeout": election_timeout},
            # Short logs: the state is then the only copy of most data, and repairs need snapshots.
            "limits": {"catch_up_entries": 5, "catch_up_bytes": "1MiB"},
            "storage": {"journal_bytes_max": "2MiB"},
        }
        super().__init__(binary, folder, base_port=base_port, kafka={"auto_create_topics": False}, tables=tables)
        self.timeout_s = timeout_s
        self.victim = self.nodes[-1]
        self.others = self.nodes[:-1]
        # Exit codes; a signal is negative.
        self.ends: dict[Node, list[int]] = {}
        self._processes = threading.Lock()

    @contextmanager
    def supervised(self) -> Iterator[None]:
        """Starts the nodes with empty logs, and does not wait for them. Leaving the block kills them."""
        self.ends = {node: [] for node in self.nodes}
        done = threading.Event()
        watchers = [threading.Thread(target=self._watch, args=(node, done)) for node in self.nodes]
        for watcher in watchers:
            watcher.start()
        try:
            for node in self.nodes:
                node.log_file.unlink(missing_ok=True)
                node.start()
            yield
        finally:
            done.set()
            self.shut_down(*self.nodes, how=signal.SIGKILL)
            for watcher in watchers:
                watcher.join()

    def shut_down(self, *nodes: Node, how: signal.Signals = signal.SIGTERM) -> None:
        """A node that fails or hangs on its way down counts as ended."""
        with self._processes:
            processes = {node: node.process for node in nodes if node.process is not None}
            ended = [node for node in processes if not node.running()]
            for process in processes.values():
                process.send_signal(how)
            for node, process in processes.items():
                try:
                    process.wait(self.timeout_s)
                except subprocess.TimeoutExpired:
                    process.kill()
                if process.wait() not in (0, -how) or node in ended:
                    self.ends[node].append(process.returncode)
                node.process = None

    def restart_victim(self) -> None:
        self.shut_down(self.victim)
        self.victim.start()

    @contextmanager
    def victim_paused(self) -> Iterator[None]:
        """The node does not write within the block. Its files are as `kill -9` would leave them."""
        with self._processes:
            process = self.victim.process
            assert process is not None
            process.send_signal(signal.SIGSTOP)
            try:
                wait_for("the node to pause", lambda: _is_paused(process.pid), self.timeout_s, poll_s=0.002)
                yield
            finally:
                process.send_signal(signal.SIGCONT)

    def trouble(self) -> str:
        """Empty if the cluster is whole: all nodes are ready, and every group has all of its replicas."""
        probes = [(node, "/readyz") for node in reversed(self.nodes)] + [(self.others[0], "/cluster/check")]
        for node, path in probes:
            status, text = admin(node, path)
            if status != OK:
                return f"{path} of node {node.id}: {text.strip()}"
        return ""

    def insist(self, what: str, condition: Callable[[], object]) -> None:
        require(within(self.timeout_s, condition), f"waited {self.timeout_s:g} s for {what}")

    def wait_whole(self) -> None:
        if not within(self.timeout_s, lambda: not self.trouble()):
            raise Failure(f"the cluster is not whole, without a fault: {self.trouble()}")

    def wait_newest_version(self) -> int:
        """Waits until all nodes use the newest cluster version of the binary, and returns it."""

        def versions(node: Node) -> set[int]:
            """The one that it uses and the one that it supports."""
            status, text = admin(node, "/cluster")
            if status != OK:
                return set()
            health = json.loads(text)["health"]
            return {health["cluster_version"], health["nodes"][str(node.id)]["version"]}

        self.insist("the newest cluster version", lambda: all(len(versions(node)) == 1 for node in self.nodes))
        return int(json.loads(self.victim.http("GET", "/cluster?stale=true"))["health"]["cluster_version"])

    def let_victim_lead(self) -> bool:
        """Drains the other nodes for a moment. Returns whether the victim has come to lead all groups."""

        def drain(is_draining: bool) -> None:
            for node in self.others:
                change = {"change": "drain_node", "node": node.id, "is_draining": is_draining}
                within(self.timeout_s / 3, lambda: admin(node, "/cluster/changes", change)[0] in (OK, 409))

        def leads() -> bool:
            return {replica["leader"] for replica in replicas(self.victim)} == {self.victim.id}

        def has_failed() -> bool:
            return len(self.ends[self.victim]) > ends_before or "faulted" in admin(self.victim, "/readyz")[1]

        ends_before = len(self.ends[self.victim])
        drain(True)
        within(self.timeout_s / 3, lambda: leads() or has_failed())
        has_led = leads()
        drain(False)
        return has_led

    def command(self, *arguments: object, through: Node | None = None) -> str:
        """Runs `polyraft ARGUMENTS`. Returns why it has failed, or nothing."""
        if through is not None:
            arguments += ("--admin", through.admin, "--token-file", self.token_file)
        line = [self.binary, *map(str, arguments)]
        try:
            done = subprocess.run(
                line, stdin=subprocess.DEVNULL, capture_output=True, timeout=self.timeout_s, check=False
            )
        except subprocess.TimeoutExpired:
            return f"no end within {self.timeout_s:g} s"
        last_lines = (done.stdout + done.stderr).decode(errors="replace").strip().rpartition("\n\n")[2]
        return f"exit code {done.returncode}: {last_lines}" if done.returncode else ""

    def _watch(self, node: Node, done: threading.Event) -> None:
        failed_probes = 0
        probed_at = time.monotonic()
        while not done.wait(RESTART_AFTER_S):
            if time.monotonic() - probed_at > PROBE_INTERVAL_S:
                status, text = admin(node, "/livez")
                # The chart's startup probe waits ten minutes for a node that says this.
                has_failed = status == UNAVAILABLE and "still starting" not in text
                failed_probes = failed_probes + 1 if has_failed else 0
                probed_at = time.monotonic()
            with self._processes:
                if node.process is not None and (not node.running() or failed_probes >= FAILED_PROBES_MAX):
                    node.process.kill()
                    self.ends[node].append(node.process.wait())
                    failed_probes = 0
                    node.start()


def _is_paused(pid: int) -> bool:
    """Whether each thread has stopped or ended. A thread finishes its write first."""
    return all(stat.read_text().rpartition(") ")[2][0] in "TZ" for stat in Path(f"/proc/{pid}/task").glob("*/stat"))
