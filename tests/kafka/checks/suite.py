"""The integration tests of kafka-python's source package, on single nodes. suite_plugin.py connects them."""

import json
import os
import shutil
import sys
import tarfile
from pathlib import Path

import kafka

from checks.access import Authority, grant, set_user
from checks.rig import STEP_S, Rig, attempt, pip
from cluster import require
from tools import HERE, cached

# The release that the client infers from polyraft's versions of requests. The tests ask for it.
KAFKA_VERSION = "4.3"


def check(rig: Rig) -> str:
    source = cached("kafka-python", [HERE / "requirements.txt"], download)
    # The tests use the installed package, which is of the same release.
    shutil.copytree(next(source.glob("*/test")), rig.folder / "test")
    # Otherwise Python's own package `test` hides it.
    (rig.folder / "test" / "__init__.py").touch()
    environment = {
        "KAFKA_VERSION": KAFKA_VERSION,
        "KAFKA_ROOT": str(rig.folder),
        "POLYRAFT_LISTENERS": json.dumps(start_listeners(rig)),
        "PYTHONPATH": os.pathsep.join([str(HERE), str(Path(kafka.__file__).parent.parent)]),
        "PYTHONDONTWRITEBYTECODE": "1",
    }
    command = [sys.executable, "-m", "pytest", "-p", "checks.suite_plugin", "--timeout=300", "--quiet", "--tb=short"]
    command += [
        "--show-capture=no",
        "--disable-warnings",
        "-rfEs",
        "-k",
        " or ".join(rig.only_steps),
        "test/integration",
    ]
    code, output, errors = attempt(command, seconds=3 * STEP_S, cwd=rig.folder, env={**os.environ, **environment})
    require(code == 0 and not rig.node_faults(), "\n".join(["", output + errors, *rig.node_faults()]))
    return f"kafka-python {kafka.__version__}: {output.splitlines()[-1]}"


def download(folder: Path) -> None:
    pip("download", "--no-deps", "--no-binary=kafka-python", "--dest", folder, f"kafka-python=={kafka.__version__}")
    with tarfile.open(next(folder.glob("*.tar.gz"))) as archive:
        archive.extractall(folder, filter="data")


def start_listeners(rig: Rig) -> dict[str, str]:
    """Returns the address for each security protocol, and the folder with the file ca-cert."""
    authority = Authority(rig.folder / "ca")
    shutil.copy(authority.cert, authority.folder / "ca-cert")
    tls = authority.server_tls()
    clusters = {
        "PLAINTEXT": rig.polyraft(1, default_partitions=4),
        "SSL": rig.polyraft(1, tls=tls),
        "SASL_PLAINTEXT": rig.polyraft(1, sasl=True),
        "SASL_SSL": rig.polyraft(1, sasl=True, tls=tls),
    }
    for protocol in "SASL_PLAINTEXT", "SASL_SSL":
        set_user(clusters[protocol], "alice", "alice-secret")
        grant(clusters[protocol], "alice", "admin", "")
    return {"ssl_dir": str(authority.folder), **{name: cluster.bootstrap for name, cluster in clusters.items()}}
