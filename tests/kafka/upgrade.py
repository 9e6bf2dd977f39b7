#!/usr/bin/env python3
"""Three nodes go from the previous release to this one, back, and forward again, under Kafka's producer and consumers.

The cluster version is held until the end. No record may be lost, doubled or reordered, and the previous release must
restore a backup that this one has taken meanwhile.
"""

import argparse
from pathlib import Path

import script
from cluster import Cluster, require
from faults import PARTITIONS, TOPIC, begin, conclude
from raw_client import Client
from script import say
from verifiable import Workload


def versions(cluster: Cluster) -> set[int]:
    return {int(node.metrics().total("polyraft_cluster_version")) for node in cluster.nodes}


def roll(cluster: Cluster, workload: Workload, binary: Path, hold: int | None) -> None:
    """Restarts each node with this binary. Node 3 is killed, so that one release replays the other's log."""
    cluster.binary = str(binary.resolve())
    variables = [] if hold is None else [f"POLYRAFT_CLUSTER__HOLD_VERSION={hold}"]
    for node in cluster.nodes:
        cluster.wait_healthy()
        if node.id == 3:
            node.kill()
        node.command = ["env", *variables, cluster.binary, "node", "--config", str(node.config_file)]
        node.restart()
        workload.wait_progress()
    cluster.wait_healthy()
    say(f"all nodes run {binary}, with cluster version {versions(cluster)}")


def check(options: argparse.Namespace, folder: Path) -> None:
    with (
        Cluster(options.old, folder / "upgraded", base_port=options.base_port) as cluster,
        Workload(cluster.folder, cluster.bootstrap, TOPIC, PARTITIONS) as workload,
    ):
        begin(cluster, workload, options.small)
        held = max(versions(cluster))
        roll(cluster, workload, options.binary, held)
        acknowledged = workload.acknowledged.copy()
        cluster.cli("cluster", "backup", folder / "backups")
        roll(cluster, workload, options.old, None)
        roll(cluster, workload, options.binary, held)
        require(versions(cluster) == {held}, f"the cluster version has not stayed at {held}")
        say(cluster.cli("cluster", "raise-version").strip())
        workload.wait_progress()
        conclude(cluster, workload)
        say(cluster.cli("cluster", "compare").strip().splitlines()[-1])
    with Cluster(options.old, folder / "restored", base_port=options.base_port) as cluster:
        cluster.cli("cluster", "restore", folder / "backups")
        cluster.wait_healthy()
        ends = Client(cluster.bootstrap).offsets(TOPIC, PARTITIONS)
        for at, end in enumerate(ends):
            require(end >= acknowledged[at], f"partition {at} had {acknowledged[at]} records, and {end} are restored")
        say(f"the previous release has restored {sum(ends)} records")


if __name__ == "__main__":
    parser = script.flags(__doc__)
    parser.add_argument("--old", type=Path, required=True, help="the program polyraft of the previous release")
    script.run(parser.parse_args(), check)
