#!/usr/bin/env python3
"""One fault in one file of one node is never served, never spreads, and heals without an operator.

README.md describes the trials and their outcomes.
"""

import argparse
import random
import re
import resource
import shutil
import sys
import time
import traceback
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "kafka"))

from baseline import Baseline
from cluster import PORTS_PER_NODE, Failure, require
from damage import FAULTS, FIRST_VERSION, DrawAgain
from script import run, say
from supervised import INTERRUPTED, SupervisedCluster
from trial import OUTCOMES, Case, Result, Trial, telling_lines

MODES = ("stopped", "running")
SLICE = [
    ("state leaf", "zero", "running"),
    ("state key", "flip", "running"),
    ("state leaf", "older", "stopped"),
    ("state registry", "flip", "stopped"),
    ("log leaf", "zero", "stopped"),
    ("log/redo", "flip", "stopped"),
    ("segment", "flip", "running"),
    ("identity", "flip", "stopped"),
]
ATTEMPTS_MAX = 12
PORTS_PER_JOB = 3 * PORTS_PER_NODE
LINES_SHOWN = 6


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--binary", type=Path, required=True, help="the program polyraft")
    add("--seed", "--seeds", dest="seeds", type=int, nargs="+", default=[1], help="they choose data and faults (1)")
    add("--trials", type=positive, help="over all seeds (for each seed, every kind stopped and running)")
    add("--jobs", type=positive, help="clusters at a time (6, or 2 with --slow)")
    add("--only", type=re.compile, default="", help="a regular expression for 'TARGET FAULT stopped|running'")
    add("--small", action="store_true", help=f"only {len(SLICE)} telling kinds; implies --slow")
    add("--slow", action="store_true", help="timeouts for a debug build on a busy machine")
    add("--heal", type=positive, metavar="SECONDS", help="the time that a cluster has to heal (30, or 120 with --slow)")
    add("--base-port", type=int, help=f"use {PORTS_PER_JOB} ports for each job from this one on, instead of free ones")
    add("--dir", type=Path, help="make the scratch folder here, instead of in $TMPDIR")
    add("--logs", type=Path, help="copy the nodes' output of each failed trial to this folder")
    options = parser.parse_args()
    options.slow |= options.small
    options.jobs = options.jobs or (2 if options.slow else 6)
    options.heal = options.heal or (120 if options.slow else 30)
    return options


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def plan(options: argparse.Namespace, version: int) -> list[Case]:
    """Takes every kind in one mode and then in the other, before any is repeated. Seeds get equal shares."""
    absent = [target for target, first in FIRST_VERSION.items() if version < first]
    if absent:
        say(f"cluster version {version} lacks the targets {', '.join(absent)}")
    faults = [(target, fault) for target in FAULTS if target not in absent for fault in FAULTS[target]]
    random.Random(str(options.seeds)).shuffle(faults)
    kinds = [(target, fault, MODES[(lap + at) % 2]) for lap in (0, 1) for at, (target, fault) in enumerate(faults)]
    kinds = [kind for kind in (SLICE if options.small else kinds) if options.only.search(" ".join(kind))]
    require(kinds, f"no kind matches {options.only.pattern!r}")
    seeds = options.seeds
    count = options.trials or len(kinds) * len(seeds)
    return [Case(seeds[number * len(seeds) // count], number, *kinds[number % len(kinds)]) for number in range(count)]


class Job:
    """Runs one trial after the other on a cluster of its own."""

    def __init__(self, options: argparse.Namespace, folder: Path, base_port: int | None) -> None:
        election_timeout = "1s" if options.slow else "500ms"
        self.cluster = SupervisedCluster(options.binary, folder, base_port, election_timeout, options.heal)
        self.logs: Path | None = options.logs
        self._baseline: Baseline | None = None

    def baseline(self, seed: int) -> Baseline:
        if self._baseline is None or self._baseline.seed != seed:
            self._baseline = Baseline(self.cluster, seed)
        return self._baseline

    def work(self, cases: Iterator[Case]) -> list[Result]:
        results = []
        for case in cases:
            if INTERRUPTED.is_set():
                break
            began = time.monotonic()
            result = Result(case)
            try:
                self._try(result)
            except Exception as error:
                result.outcomes["untested"] = str(error) if isinstance(error, Failure) else traceback.format_exc(-2)
                self._baseline = None
            self._report(result, time.monotonic() - began)
            results.append(result)
        return results

    def _try(self, result: Result) -> None:
        baseline = self.baseline(result.case.seed)
        for attempt in range(ATTEMPTS_MAX):
            if attempt > 0:
                baseline.extend()
            try:
                return Trial(baseline, result, attempt).run()
            except DrawAgain as reason:
                say(f"again  {result.case}: {reason}")
        raise Failure(f"none of {ATTEMPTS_MAX} attempts has counted")

    def _report(self, result: Result, seconds: float) -> None:
        case = result.case
        lines = [f"{'FAILED' if result.failed else 'ok':6} {case}: {', '.join(result.outcomes)} ({seconds:.0f} s)"]
        if result.failed:
            lines.append(f"damaged: {result.place}")
            lines += [f"{outcome}: {evidence}" for outcome, evidence in result.outcomes.items()]
            for node in reversed(self.cluster.nodes):
                lines += [f"node {node.id}: {line}" for line in telling_lines(node)[:LINES_SHOWN]]
                if self.logs:
                    self.logs.mkdir(parents=True, exist_ok=True)
                    shutil.copy(node.log_file, self.logs / f"trial-{case.seed}-{case.number}-{node.log_file.name}")
        say("\n         ".join(line.replace("\n", " | ")[:500] for line in lines))


def table(results: Sequence[Result]) -> str:
    def row(title: str, some: Sequence[Result]) -> str:
        counts = [len(some)] + [sum(outcome in result.outcomes for result in some) for outcome in OUTCOMES]
        return f"{title:16}" + "".join(f"{count or '.':>9}" for count in counts)

    lines = ["", " " * 16 + "".join(f"{title:>9}" for title in ("trials", *OUTCOMES))]
    for aspect in ("target", "fault", "mode"):
        for title in sorted({getattr(result.case, aspect) for result in results}):
            lines.append(row(title, [result for result in results if getattr(result.case, aspect) == title]))
        lines.append("")
    return "\n".join([*lines, row("all", results)])


def check(options: argparse.Namespace, scratch: Path) -> None:
    # Nodes will crash, and need leave no core.
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    began = time.monotonic()
    base_ports = [options.base_port and options.base_port + at * PORTS_PER_JOB for at in range(options.jobs)]
    jobs = [Job(options, scratch / f"job-{at}", base_port) for at, base_port in enumerate(base_ports)]
    with ThreadPoolExecutor(len(jobs)) as pool:
        try:
            version = min(pool.map(lambda job: job.baseline(options.seeds[0]).version, jobs))
            cases = plan(options, version)
            say(f"filled in {time.monotonic() - began:.0f} s; {len(cases)} trials at cluster version {version}")
            queue = iter(cases)
            results = [result for some in pool.map(lambda job: job.work(queue), jobs) for result in some]
        finally:
            INTERRUPTED.set()
    say(table(results))
    passed = sum(not result.failed for result in results)
    say(f"{passed} of {len(cases)} trials passed in {time.monotonic() - began:.0f} s")
    failed = [f"\n  {result.case}: {', '.join(result.outcomes)}" for result in results if result.failed]
    require(passed == len(cases), "".join(failed))


if __name__ == "__main__":
    run(parse_options(), check)
