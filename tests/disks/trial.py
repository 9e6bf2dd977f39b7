"""One trial: damages one node, gives the fault every chance to do harm, and records what came of it.

damage → lead → read → back up → write → compare → restart, if it was running → read → verify the files
"""

import copy
import re
import time
from dataclasses import dataclass, field
from random import Random

from baseline import KEYS, Baseline, copy_data, has_flushed
from cluster import Node, require
from damage import DrawAgain, inflict, unrepaired_small_file
from ledger import KEYSPACES, PARTITIONS, value
from raw_client import batch
from supervised import replicas, within

# README.md explains each outcome.
FAILURES = ("silent", "spread", "backup", "loop", "operator", "left", "untested")
OUTCOMES = (*FAILURES, "crash", "node", "healed", "harmless")
ENDS_ALLOWED = 1
# From a node's start to its first scrub.
FIRST_SCRUB_S = 300
# After this many ends, a trial no longer waits for the node.
ENDS_MAX = 4
# A little above the nodes' own.
FLUSH_INTERVAL_S = 0.6
LARGE_BATCH = batch([b"x" * 70_000] * 4)
TELLING_LINE = re.compile(r"ERROR|^polyraft|panicked|[Aa]ssertion|damage|[Cc]orrupt|parity|bad block|aside|fenced")
NODE_IS_OUT = re.compile(r"store failed|older copy|deleted or replaced|another data directory")


@dataclass(frozen=True)
class Case:
    seed: int
    number: int
    target: str
    fault: str
    mode: str

    def __str__(self) -> str:
        return f"{self.seed}/{self.number} {self.target} {self.fault} {self.mode}"


@dataclass
class Result:
    case: Case
    place: str = "nothing"
    # Each outcome with its first evidence.
    outcomes: dict[str, str] = field(default_factory=dict)

    @property
    def failed(self) -> bool:
        return any(outcome in FAILURES for outcome in self.outcomes)


def telling_lines(node: Node) -> list[str]:
    """The lines of its log that report trouble, without their times and repetitions."""
    lines = node.log_file.read_text(errors="replace").replace(f"{node.data_dir.parent}/", "").splitlines()
    return list(dict.fromkeys(re.sub(r"^\d\S+\s+", "", line) for line in lines if TELLING_LINE.search(line)))


class Trial:
    def __init__(self, baseline: Baseline, result: Result, attempt: int) -> None:
        self.baseline = baseline
        self.cluster = baseline.cluster
        self.victim = baseline.cluster.victim
        self.ledger = copy.deepcopy(baseline.ledger)
        self.result = result
        self.case = result.case
        self.random = Random(f"{self.case}/{attempt}")
        self.keys_near: list[str] = []

    def run(self) -> None:
        """Fills in the result, or raises `DrawAgain`."""
        self.baseline.restore()
        if self.case.mode == "stopped":
            self._damage()
        with self.cluster.supervised():
            if self.case.mode == "running":
                self._damage_running()
            has_led = self.case.mode == "running" or self._heals() and self.cluster.let_victim_lead()
            if not self._is_hopeless():
                self._use()
            # Before the comparison, which may take a wrong replica out of service.
            self._check_others()
            if not self._is_hopeless():
                self.cluster.command("cluster", "compare", through=self.cluster.others[0])
            self._check_recovery()
            self._check_others()
        self._judge_ends()
        if self.result.outcomes:
            return
        noticed = telling_lines(self.victim)
        if not noticed and not has_led:
            raise DrawAgain("the damaged node did not come to lead")
        self.result.outcomes["healed" if noticed else "harmless"] = ""

    def _note(self, outcome: str, evidence: str) -> None:
        if evidence:
            self.result.outcomes.setdefault(outcome, evidence)

    def _damage(self) -> None:
        damage = inflict(self.case.target, self.case.fault, self.baseline.history, self.random)
        self.result.place, self.keys_near = damage.place, damage.keys_near

    def _damage_running(self) -> None:
        self.cluster.wait_whole()
        if not self.cluster.let_victim_lead():
            raise DrawAgain("the node did not come to lead")
        # Otherwise the flush of the new terms' entries would meet the damage before any client does.
        time.sleep(FLUSH_INTERVAL_S)
        with self.cluster.victim_paused():
            require(not any(self.cluster.ends.values()), "a node has ended before the fault")
            self._damage()

    def _is_hopeless(self) -> bool:
        return len(self.cluster.ends[self.victim]) >= ENDS_MAX

    def _trouble(self) -> str:
        trouble = self.cluster.trouble()
        if NODE_IS_OUT.search(trouble):
            self._note("node", trouble)
        return trouble

    def _heals(self) -> bool:
        in_time = within(self.cluster.timeout_s, lambda: self._is_hopeless() or not self._trouble())
        return in_time and not self._is_hopeless()

    def _read(self) -> str:
        """Reads everything through the damaged node, and returns the errors."""
        keys = self.ledger.read_keys(self.victim, self.keys_near)
        records = self.ledger.read_records([self.victim, *self.cluster.others])
        self._note("silent", "; ".join(keys.wrong + records.wrong))
        return "; ".join(keys.errors + records.errors)

    def _back_up(self) -> None:
        saved = self.baseline.back_up()
        if saved is not None and (lacking := self.baseline.backed_up - saved):
            self._note("backup", f"it lacks {len(lacking)} values, such as {min(lacking)[:30]!r}")

    def _use(self) -> None:
        self._read()
        self._back_up()
        if "silent" in self.result.outcomes:
            self._copy_wrong_replica()
        for partition in PARTITIONS:
            self.ledger.produce([self.victim, *self.cluster.others], partition, LARGE_BATCH)
        written = []
        for keyspace in KEYSPACES:
            # Between the old keys, so that the flush rewrites many of their pages.
            content = value(f"{keyspace}/later", 300)
            pairs = {f"{key}+later": content for key in self.random.sample(KEYS, 40)}
            self.ledger.put(self.cluster.others[0], keyspace, pairs)
            written.append(content)
        within(3 * FLUSH_INTERVAL_S, lambda: has_flushed(self.victim, written))

    def _copy_wrong_replica(self) -> None:
        """If the leader still answers wrongly, has a healthy node take a snapshot from it."""
        receiver, other = self.cluster.others
        for keyspace in KEYSPACES:
            if self.ledger.read_keys(self.victim, self.keys_near, [keyspace], local=True).wrong and not self._trouble():
                replace = ("cluster", "replace", "--group", keyspace, "--node", receiver.id, "--yes")
                if not self.cluster.command(*replace, through=other):
                    within(2, self._trouble)
                    self._heals()

    def _check_others(self) -> None:
        def difference(node: Node) -> str:
            if lacking := self.baseline.groups - {replica["name"] for replica in replicas(node)}:
                return f"node {node.id} lacks {sorted(lacking)}"
            return "; ".join(self.ledger.read_keys(node, local=True).wrong)

        for node in self.cluster.others:
            # A local read may lag behind.
            if "spread" not in self.result.outcomes and not within(
                self.cluster.timeout_s / 6, lambda: not difference(node)
            ):
                self._note("spread", difference(node))

    def _check_recovery(self) -> None:
        if not self._heals():
            self._note("operator", self._trouble() or "not whole in time")
            return
        if self.case.mode == "running":
            # Some files are read only by a start.
            self.cluster.restart_victim()
            if self._heals():
                self.cluster.let_victim_lead()
        unserved = left = ""

        def has_recovered() -> bool:
            nonlocal unserved, left
            unserved = self._trouble() or self._read() or self._write()
            left = "" if unserved else self._verify_files()
            # These reads and writes may have been the first to meet the damage.
            unserved = unserved or self._trouble()
            return not unserved and not left

        within(self.cluster.timeout_s, lambda: has_recovered() or self._is_hopeless(), poll_s=0.5)
        if left and not unserved and not self._is_hopeless():
            # No read needs the damaged place, so only the first scrub meets it.
            within(FIRST_SCRUB_S + self.cluster.timeout_s, has_recovered, poll_s=5)
        self._note("operator", unserved)
        self._note("left", left)

    def _write(self) -> str:
        puts = [self.ledger.put(self.cluster.others[0], keyspace, {"last": b"x"}) for keyspace in KEYSPACES]
        produces = [self.ledger.produce(self.cluster.nodes, partition, batch([b"x"])) for partition in PARTITIONS]
        return "" if all(puts + produces) else "writes fail"

    def _verify_files(self) -> str:
        """Inspects a copy, so that the node can go on healing without the help of another start."""
        inspected = self.cluster.folder / "inspected"
        with self.cluster.victim_paused():
            copy_data(self.victim.data_dir, inspected)
        return self.cluster.command("inspect", inspected, "--verify") or unrepaired_small_file(inspected)

    def _judge_ends(self) -> None:
        for node in self.cluster.others:
            if self.cluster.ends[node]:
                self._note("spread", f"node {node.id} has ended with {self.cluster.ends[node]}")
        ends = self.cluster.ends[self.victim]
        evidence = f"it has ended with {ends[:ENDS_MAX]}"
        if len(ends) > ENDS_ALLOWED:
            self._note("loop", evidence)
        if any(code < 0 for code in ends):
            self._note("crash", evidence)
        if ends:
            self._note("node", evidence)
        if any(self.victim.data_dir.glob("stale-*")):
            self._note("node", "its directory was set aside")
