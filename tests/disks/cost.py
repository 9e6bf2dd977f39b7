#!/usr/bin/env python3
"""What the protection against disk faults costs: `polyraft bench --against` an earlier release, on five loads.

With `--hold-version` that protection is off, so the result is what everything else costs, such as the checks of fitness.
A benchmark: it fails only if a step does. etcd's calls go to two clusters of three processes, in turn.
"""

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "kafka"))

from cluster import Cluster, Node, wait_for

IN_PROCESS = {
    "rows": "--machine rows --groups 16 --in-flight 1024",
    "one-caller": "--machine rows --scenario one-in-flight",
}
OF_ETCD = {
    "puts": "--in-flight 256",
    "cold-puts": "--in-flight 256 --keys 1000",
    "gets": "--in-flight 256 --reads 100",
}
# Rounds and seconds. Many short runs even out a machine whose speed changes.
RUNS = {"rows": (31, 4), "one-caller": (31, 1), "gets": (31, 1)}
# A run of puts must span several flushes.
ETCD_RUNS = (5, 10)


def bench(options: argparse.Namespace, load: str, arguments: str) -> None:
    rounds, seconds = RUNS.get(load, ETCD_RUNS)
    common = f"bench --seconds {options.seconds or seconds} --rounds {options.rounds or rounds}"
    subprocess.run([options.binary, *common.split(), *arguments.split()], check=True)


def is_settled(node: Node, held: int | None) -> bool:
    """Whether it has the version at which it is held, or else its digests."""
    metrics = node.metrics()
    version = metrics.total("polyraft_cluster_version")
    return version == held if held else version >= 12 and not metrics.total("polyraft_groups_without_digest")


def bench_etcd(options: argparse.Namespace, load: str) -> None:
    held = options.hold_version
    tables = {"cluster": {"hold_version": held}} if held else {}
    with (
        tempfile.TemporaryDirectory(prefix="polyraft-cost-") as scratch,
        Cluster(options.binary, Path(scratch, "new"), kafka=None, tables=tables) as new,
        Cluster(options.old, Path(scratch, "old"), kafka=None) as old,
    ):
        new.wait_healthy()
        old.wait_healthy()
        wait_for("the cluster version", lambda: all(is_settled(node, held) for node in new.nodes))
        endpoints = " ".join(f"--endpoint http://{node.etcd}" for node in new.nodes)
        others = ",".join(f"http://{node.etcd}" for node in old.nodes)
        bench(options, load, f"{OF_ETCD[load]} {endpoints} --against {others}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True, help="a release build")
    parser.add_argument("--old", type=Path, required=True, help="a release build of the earlier release")
    parser.add_argument("--rounds", type=int, help="runs of each side; the default depends on the load")
    parser.add_argument("--seconds", type=int, help="of each run; likewise")
    parser.add_argument("--only", action="append", choices=[*IN_PROCESS, *OF_ETCD], help="may be repeated")
    parser.add_argument("--hold-version", type=int, help="the cluster version of the earlier release")
    options = parser.parse_args()
    hold = f"--hold-version {options.hold_version}" if options.hold_version else ""
    for load in options.only or [*IN_PROCESS, *OF_ETCD]:
        print(load, flush=True)
        if load in OF_ETCD:
            bench_etcd(options, load)
        else:
            bench(options, load, f"{IN_PROCESS[load]} {hold} --against {options.old}")


if __name__ == "__main__":
    main()
