#!/usr/bin/env python3
"""Shows that tests catch the broken variants of storage/docs/deletions.md.

All bugs of variants.toml go into one copy of the tree, each behind a switch, so one build serves them all.
Each test must pass without a variant and fail with its own.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MANUAL = ROOT / "storage/docs/deletions.md"
SWITCH = "BROKEN_VARIANT"
TEST_SECONDS_MAX = 300


@dataclass(frozen=True)
class Variant:
    name: str
    file: str
    old: str
    new: str
    target: str
    test: str


@dataclass(frozen=True)
class Program:
    executable: str
    package: Path


def output(folder: Path, *command: str) -> str:
    return subprocess.run(command, cwd=folder, check=True, stdout=subprocess.PIPE, text=True).stdout


def source_files() -> list[str]:
    names = output(ROOT, "git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    return [name for name in names.split("\0") if (ROOT / name).is_file()]


def rewritten(variants: list[Variant]) -> dict[str, str]:
    """The new text of each file that has a variant."""
    texts = {variant.file: (ROOT / variant.file).read_text() for variant in variants}
    for variant in variants:
        text = texts[variant.file]
        if (count := text.count(variant.old)) != 1:
            sys.exit(f"{variant.name}: {variant.file} has its old text {count} times")
        is_on = f'std::env::var("{SWITCH}").is_ok_and(|name| name == "{variant.name}")'
        texts[variant.file] = text.replace(variant.old, variant.new.replace("BROKEN", is_on))
    return texts


def mismatches(variants: list[Variant]) -> Iterator[str]:
    """Where the table disagrees with the tests or the manual."""
    code = "".join((ROOT / name).read_text() for name in source_files() if name.endswith(".rs"))
    # The simulators' variants are members of several enums.
    known = {variant.name for variant in variants} | set(re.findall(r"(?m)^    (\w+),$", code))
    named: list[str] = []
    for what, last_cell in re.findall(r"(?m)^\| (?!what \|)(.+?) \|.*\|(.*)\|$", MANUAL.read_text()):
        names = re.findall(r"`(\w+)`", last_cell)
        if not names or not known.issuperset(names):
            yield f'{MANUAL.name}: "{what}" has no variant, or an unknown one'
        named += names
    for variant in variants:
        if variant.name not in named:
            yield f"{variant.name}: {MANUAL.name} does not name it"
        if f"fn {variant.test}()" not in code:
            yield f"{variant.name}: there is no test {variant.test}"


def copy_tree(tree: Path, texts: dict[str, str]) -> None:
    """Writes only what has changed, so that cargo can reuse its last build."""
    copies = {tree / name: name for name in source_files()}
    for path in list(tree.rglob("*")):
        if path.is_file() and path not in copies:
            path.unlink()
    for path, name in copies.items():
        content = texts[name].encode() if name in texts else (ROOT / name).read_bytes()
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            shutil.copymode(ROOT / name, path)


def build(tree: Path, target_dir: Path) -> dict[str, Program]:
    """The test programs of libraries and integration tests, by the name of their target."""
    command = ["cargo", "test", "--locked", "--workspace", "--no-run", f"--target-dir={target_dir}"]
    lines = output(tree, *command, "--message-format=json-render-diagnostics").splitlines()
    return {
        message["target"]["name"]: Program(message["executable"], Path(message["manifest_path"]).parent)
        for message in map(json.loads, lines)
        if message.get("executable") and message["target"]["kind"] in (["lib"], ["test"])
    }


def failure(variant: Variant, program: Program) -> str | None:
    """What is wrong, unless exactly one test passes without the variant and fails with it."""
    for switch, expected in [("", "ok. 1 passed; 0 failed"), (variant.name, "FAILED. 0 passed; 1 failed")]:
        try:
            run = subprocess.run(
                [program.executable, "--color=never", variant.test],
                cwd=program.package,
                env=os.environ | {SWITCH: switch},
                capture_output=True,
                errors="replace",
                timeout=TEST_SECONDS_MAX,
            )
        except subprocess.TimeoutExpired:
            return f"with {SWITCH}={switch}, its test took over {TEST_SECONDS_MAX} s"
        if f"test result: {expected}" not in run.stdout:
            return f'with {SWITCH}={switch}, expected "{expected}":\n{run.stdout}{run.stderr}'
    return None


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="only compare the table with the code and the manual")
    arguments = parser.parse_args()
    table = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
    variants = [Variant(name, **fields) for name, fields in table.items()]
    texts = rewritten(variants)
    if found := list(mismatches(variants)):
        sys.exit("\n".join(found))
    if arguments.check:
        return 0
    # In a shared target directory, cargo would take the broken programs for those of the real tree.
    scratch = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "variants"
    copy_tree(scratch / "tree", texts)
    programs = build(scratch / "tree", scratch / "target")
    has_failed = False
    for variant in variants:
        why = failure(variant, programs[variant.target])
        print(f"{variant.name}: {why or 'caught'}", flush=True)
        has_failed |= why is not None
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
