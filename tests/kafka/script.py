"""What the load scripts share: their common flags, a scratch folder, and what processes cost."""

import argparse
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from cluster import Failure

MIB = 1 << 20


def flags(about: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=about, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True, help="the program polyraft")
    parser.add_argument("--small", action="store_true", help="a short run that a debug build on a busy machine passes")
    parser.add_argument("--base-port", type=int, help="use up to 40 ports from this one on, instead of free ones")
    parser.add_argument("--dir", type=Path, help="make the scratch folder here, instead of in $TMPDIR")
    parser.add_argument("--logs", type=Path, help="after a failure, copy the programs' output to this folder")
    return parser


def run(options: argparse.Namespace, check: Callable[[argparse.Namespace, Path], None]) -> None:
    """Runs the check in a scratch folder, and exits with 1 if it fails."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory(prefix="polyraft-kafka-", dir=options.dir) as scratch:
        try:
            check(options, Path(scratch))
        except (Failure, OSError) as failure:
            for log in sorted(Path(scratch).rglob("*.log")) if options.logs else []:
                if not log.stem.isdigit():  # Kafka's segments
                    options.logs.mkdir(parents=True, exist_ok=True)
                    shutil.copy(log, options.logs / "-".join(log.relative_to(scratch).parts))
            if isinstance(failure, OSError):
                raise
            sys.exit(f"FAILED: {failure}")
    say("ok")


def say(line: str) -> None:
    print(line, flush=True)


def cpu_seconds(pid: int) -> float:
    """Processor time of a process, of user and system."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def anonymous_bytes(pid: int) -> int:
    """Resident memory that no file backs: the kernel cannot take it back."""
    return _kibibytes(f"/proc/{pid}/status", "RssAnon:") << 10


def pss_bytes(pid: int) -> int:
    """Resident memory with mapped files; a page that processes share counts in part."""
    return _kibibytes(f"/proc/{pid}/smaps_rollup", "Pss:") << 10


def disk_bytes(folder: Path) -> int:
    """The blocks that the files below a folder take. They may come and go meanwhile."""
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            try:
                total += os.stat(os.path.join(parent, name)).st_blocks * 512
            except FileNotFoundError:
                continue
    return total


def percentile(samples: Sequence[float], share: float) -> float:
    return sorted(samples)[min(len(samples) - 1, int(share * len(samples)))]


def mebibytes(sizes: Iterable[float]) -> str:
    return ", ".join(f"{size / MIB:.0f}" for size in sizes) + " MiB"


def _kibibytes(file: str, key: str) -> int:
    return next(int(line.split()[1]) for line in Path(file).read_text().splitlines() if line.startswith(key))
