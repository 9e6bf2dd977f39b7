#!/usr/bin/env python3
"""Runs the procedures of the pages in deploy/ word by word, on real nodes under writes:

    deploy/procedures/check.py --binary target/debug/polyraft [--only TEXT] [--jobs N] [--verbose]

Fails if a command fails, if an acknowledged key, record or offset is lost, if a consumer skips a record,
or if the guide has commands that no drill has run.
Each drill has machines of its own, in namespaces that end with it. `ssh` and `systemctl` are stand-ins.
Needs root, iproute2, curl, jq, openssl, age, etcdctl, kcat, Java, Maven, and systemd's `systemd-sysusers` and `systemd-tmpfiles`.
"""

import argparse
import json
import subprocess
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True

import disaster_drills  # noqa: E402
import drills  # noqa: E402
import secure_drill  # noqa: E402
from document import Block, Document  # noqa: E402
from drills import Drill  # noqa: E402
from operator_shell import Operator  # noqa: E402

DEPLOY = Path(__file__).resolve().parent.parent
# Every page but the two that have examples and no procedures.
PAGES = sorted(page for page in DEPLOY.glob("*.md") if page.name not in ("TOPICS.md", "INSPECT.md"))
DRILLS = [*disaster_drills.DRILLS, *drills.DRILLS, secure_drill.DRILL]
DRILL_MAX_S = 1100
# Begins the last line of a drill's output: the blocks that it has run.
RAN = "ran: "

# Blocks that no drill can run, and what runs them instead. `.ci/run full` starts all of it.
ELSEWHERE = {
    Block("A cluster on one machine"): "run by tests/e2e/documents.sh",
    Block("Container"): "run by deploy/container/check.sh, on stand-ins for the base images",
    Block("Compose"): "run by deploy/container/check.sh, on stand-ins for the base images",
    Block("A secure cluster in Kubernetes"): "run by deploy/kubernetes/check.sh",
    Block("Certificates in Kubernetes"): "run by deploy/kubernetes/check.sh",
    Block("Install the chart"): "run by deploy/kubernetes/check.sh",
    Block("Changing the cluster in Kubernetes", 1): "run by deploy/kubernetes/check.sh",
    Block("Changing the cluster in Kubernetes", 2): "run by deploy/kubernetes/check.sh",
    Block("Backups in Kubernetes"): "run by deploy/kubernetes/check.sh",
    Block("Upgrades in Kubernetes", 1): "run by deploy/kubernetes/check.sh",
    Block("Upgrades in Kubernetes", 2): "run by deploy/kubernetes/check.sh",
}
# Sections that explain, and have no commands of their own.
PROSE = {
    "Backups, restores and imports",
    "An interrupted restore",
    "After a restore",
    "A damaged single replica",
    "A dead node and a damaged replica",
    "A wrong log",
    "Copies of data directories",
    "What is checked",
    "One service",
    "Other nodes",
    "Values and variables",
    "Node keys",
    "Cluster keys",
    "Timing",
    "Replica keys",
    "Batching keys",
    "Resource keys",
    "Admin keys",
    "etcd keys",
    "Kafka keys",
    "Checking a file",
    "Upgrades",
    "Incidents",
    "A node that lost its data",
    "A damaged store",
    "Installation",
    "Kubernetes",
    "Zones in Kubernetes",
    "Monitoring",
    "The console",
    "Readiness",
    "Metrics, logs and traces",
    "Stopping and draining",
    "Changing the cluster",
    "Replace a machine",
    "Operating polyraft",
    "Other tasks",
    "The audit log",
    "Lost quorums, and replicas that differ",
    "Recover from a lost quorum",
    "If a dead node starts with its old data",
    "Lost partitions",
    "Kafka's clients after a recovery",
    "Recover single groups",
    "Choose the right replica",
    "Security",
    "The admin interface",
    "Certificates",
    "Sizing",
    "Memory",
    "Disk space",
    "Sizing for Kafka",
    "Choosing disks",
    "Full disks",
    "Network",
    "Large clusters",
    "Releases",
    "The cluster version",
}


def inside(drill: Drill, guide: Document, binary: Path) -> bool:
    """Runs a drill in this process, which has namespaces of its own."""
    operator = Operator(guide, DEPLOY, binary)
    try:
        drill.run(operator)
    except (AssertionError, subprocess.SubprocessError):
        print(operator.machines.logs(12))
        for node in operator.host:
            print(f"node {node}:", operator.ask(node, "curl -sm 5 127.0.0.1:2381/readyz; polyraft cluster status; true"))
        traceback.print_exc(file=sys.stdout)
        return False
    writes = sum(map(len, operator.writer.ledger().values()))
    print(f"{writes} writes, {len(operator.writer.consumer.seen)} records consumed")
    print(RAN + json.dumps(sorted(operator.ran)))
    return True


def isolated(drill: Drill, binary: Path, is_verbose: bool) -> set[Block] | None:
    """The blocks that a drill has run, if it succeeds."""
    began = time.monotonic()
    command = ["timeout", "--signal=KILL", str(DRILL_MAX_S)]
    command += ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    # As process 1, bash reaps the nodes that have ended.
    command += ["bash", "-c", '"$@" 2>&1; exit', "init", sys.executable, "-u", __file__]
    command += ["--binary", str(binary), "--inside", drill.name()]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False)
    lines, took = done.stdout.splitlines(), f"{time.monotonic() - began:4.0f} s  {drill.name()}"
    if done.returncode != 0:
        print("\n".join([*(lines if is_verbose else lines[-150:]), f"FAILED {took}"]), flush=True)
        return None
    print("\n".join([*(lines if is_verbose else []), f"ok     {took}: {lines[-2]}, none lost unannounced"]), flush=True)
    return {Block(*block) for block in json.loads(lines[-1].removeprefix(RAN))}


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=lambda path: Path(path).resolve(), required=True)
    parser.add_argument("--only", default="", help="the drills whose names contain this")
    parser.add_argument("--jobs", type=int, default=6, help="drills at once; they wait more than they compute")
    parser.add_argument("--verbose", action="store_true", help="print what the commands print")
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    text = "".join(page.read_text() for page in PAGES)
    guide = Document(text)
    chosen = {drill.name(): drill for drill in DRILLS if arguments.only in drill.name()}
    if not chosen or not arguments.binary.is_file() or arguments.jobs < 1:
        parser.error(f"--binary must be a file, --jobs 1 or more, --only part of: {' '.join(map(Drill.name, DRILLS))}")
    if arguments.inside:
        return inside(chosen[arguments.inside], guide, arguments.binary)
    if secure_drill.DRILL in chosen.values():
        secure_drill.fetch_tools()
    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = list(pool.map(lambda drill: isolated(drill, arguments.binary, arguments.verbose), chosen.values()))
    if None in results or arguments.only:
        return None not in results
    accounted = {block for ran in results if ran for block in ran} | ELSEWHERE.keys()
    mismatches = guide.mismatches(accounted, PROSE)
    for gained in ("```sh\ntrue\n```\n", "## A new procedure\n"):
        assert len(Document(text + gained).mismatches(accounted, PROSE)) > len(mismatches), f"not noticed: {gained}"
    for block, why in ELSEWHERE.items():
        print(f"not run here: {block}: {why}")
    for mismatch in mismatches:
        print(f"FAILED {mismatch}")
    return not mismatches


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
