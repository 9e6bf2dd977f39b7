"""Control groups that limit each node of a cluster. Needs root."""

import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from cluster import Cluster
from script import say

CGROUPS = Path("/sys/fs/cgroup")


@contextmanager
def limited(
    cluster: Cluster, controller: str, version_1: Mapping[str, object], version_2: Mapping[str, object]
) -> Iterator[list[Path]]:
    """Has each node start in a group of its own, with these files written. Exits with 77 if there are none to be had.

    The groups are below this process's own in version 1, and beside it in version 2.
    """
    lines = (line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = {name: path.lstrip("/") for names, path in lines for name in names.split(",")}
    if controller in own:
        parent, limits = CGROUPS / controller / own[controller], version_1
    else:
        parent, limits = CGROUPS / Path(own[""]).parent, version_2
    groups = [parent / f"polyraft-{controller}-{os.getpid()}-{node.id}" for node in cluster.nodes]
    try:
        try:
            for group in groups:
                group.mkdir()
                for file, value in limits.items():
                    (group / file).write_text(str(value))
        except OSError as error:
            say(f"!!! {sys.argv[0]} checks NOTHING on this machine. It cannot limit {controller}: {error}")
            sys.exit(77)
        for node, group in zip(cluster.nodes, groups, strict=True):
            node.command = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs"), *node.command]
        yield groups
    finally:
        for group in filter(Path.exists, groups):
            group.rmdir()
