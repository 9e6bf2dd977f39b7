#!/usr/bin/env python3
"""Goal: no change makes an operation more than 2 % dearer unnoticed.

Method: fixed loads on a release build. callgrind counts the instructions of three simulated nodes, and strace the writes and syncs
of a real node's log. A count fails if it differs from stored.json in either direction, so that a gain is stored too.
"""

import argparse
import json
import platform
import re
import subprocess
import sys
import tempfile
from pathlib import Path

STORED = Path(__file__).with_name("stored.json")
TOLERANCE = 0.02
REAL_LOADS = ["one-caller", "files"]
# The other system calls are mostly wake-ups, whose number depends on timing.
DISK_CALLS = "write,writev,pwrite64,pwritev,pwritev2,fsync,fdatasync,fallocate"
# callgrind would count an instruction for each byte of `rep movsb`, from a size that depends on the processor.
VECTOR_COPIES = ":".join(f"glibc.cpu.x86_rep_{name}_threshold={1 << 30}" for name in ("movsb", "stosb"))
RUN_MAX_S = 900

Counts = dict[str, float]


def output(*command: str | Path) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, check=True, text=True, timeout=RUN_MAX_S).stdout


def between_marks(*command: str | Path) -> Counts:
    before, after = map(json.loads, output(*command).splitlines())
    return {name: after[name] - before[name] for name in after}


def simulated(binary: Path, load: str, folder: Path) -> Counts:
    flags = ["--quiet", "--tool=callgrind", "--dump-before=costs::mark", f"--callgrind-out-file={folder / load}"]
    counts = between_marks("env", f"GLIBC_TUNABLES={VECTOR_COPIES}", "valgrind", *flags, binary, "simulated", load)
    [total] = re.findall(r"^totals: (\d+)", (folder / f"{load}.2").read_text(), re.MULTILINE)
    operations = counts.pop("operations")
    return {name: count / operations for name, count in {"instructions": int(total), **counts}.items()}


def real(binary: Path, load: str, folder: Path) -> Counts:
    trace = folder / f"{load}.strace"
    flags = ["--follow-forks", "--seccomp-bpf", "--decode-fds=path", f"--trace={DISK_CALLS}", f"--output={trace}"]
    operations = between_marks("strace", *flags, binary, "real", load)["operations"]
    _, counted, _ = trace.read_text().split('\\"operations\\"')
    return {"system calls of the log": counted.count("/data-1/log/") / operations}


def differences(load: str, counts: Counts, stored: Counts) -> list[str]:
    """Prints each count, and returns the names of those beyond the tolerance."""
    beyond = []
    for name, count in counts.items():
        before = stored.get(name)
        change = 0.0 if count == before else count / before - 1 if before else float("inf")
        print(f"{load:12} {name:24} {count:14.3f} {change:+7.1%}", flush=True)
        beyond += [name] if abs(change) > TOLERANCE else []
    return beyond


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="a release build of the program costs")
    parser.add_argument("--store", action="store_true", help="write the counts to stored.json")
    parser.add_argument("--profiles", type=Path, help="keep callgrind's output in this folder; LOAD.2 is the counted part")
    options = parser.parse_args()
    stored = json.loads(STORED.read_text())
    compiler = f"{output('rustc', '--version').strip()}, {platform.machine()}"
    loads: dict[str, Counts] = {}
    failed: list[str] = []
    with tempfile.TemporaryDirectory() as scratch:
        folder = options.profiles or Path(scratch)
        folder.mkdir(parents=True, exist_ok=True)
        for load in output(options.binary).split():
            counts = simulated(options.binary, load, folder)
            counts |= real(options.binary, load, folder) if load in REAL_LOADS else {}
            loads[load] = {name: float(f"{count:.4g}") for name, count in counts.items()}
            failed += [f"{name} of {load}" for name in differences(load, counts, stored["loads"].get(load, {}))]
    if options.store:
        STORED.write_text(json.dumps({"compiler": compiler, "loads": loads}, indent=2) + "\n")
    elif failed:
        if compiler != stored["compiler"]:
            print(f"The stored counts are of {stored['compiler']}. For {compiler}, run --store on the commit before yours.")
        sys.exit(f"FAILED: beyond {TOLERANCE:.0%}: {', '.join(failed)}. If that is meant, run again with --store.")


if __name__ == "__main__":
    main()
