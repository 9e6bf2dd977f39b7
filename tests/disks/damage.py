"""The kinds of fault, and how one is put into a data directory.

Promise: a fault changes live data of one file, or else raises `DrawAgain` and changes nothing.
Source: storage/FORMAT.md.
"""

import os
import struct
from dataclasses import dataclass
from pathlib import Path
from random import Random

from lmdb_file import LmdbFile, Row, span
from raw_client import crc32c

BLOCK_BYTES = 4096
DRAWS_MAX = 5000
IN_BLOCK = ("flip", "zero", "older")
OF_FILE = ("truncate", "missing")

# A target is a file, or a store and a part of its LMDB. A fault that is listed twice is drawn twice as often.
FAULTS: dict[str, tuple[str, ...]] = {
    "state key": ("flip",) * 4,
    "state value": ("flip",) * 2,
    "state leaf": (*IN_BLOCK, "flip", "older", "older"),
    "state branch": (*IN_BLOCK, "flip"),
    "state overflow": IN_BLOCK,
    "state meta": IN_BLOCK,
    "state registry": IN_BLOCK,
    "state applied": IN_BLOCK,
    "state digest": IN_BLOCK,
    "state group-row": IN_BLOCK,
    "state free": IN_BLOCK,
    "state/data.mdb": OF_FILE,
    "log key": ("flip",),
    "log value": ("flip",),
    "log leaf": IN_BLOCK,
    "log branch": IN_BLOCK,
    "log overflow": IN_BLOCK,
    "log meta": IN_BLOCK,
    "log generation": IN_BLOCK,
    "log/data.mdb": OF_FILE,
    "log/redo": IN_BLOCK + OF_FILE,
    "segment": IN_BLOCK + OF_FILE,
    "identity": ("flip", "older", "missing"),
    "starts": ("truncate", "missing"),
    "cluster": ("flip", "missing"),
    "peers/1": ("zero", "missing"),
    "founding": ("flip",),
    "copies/*": ("flip", "missing"),
}
# The targets that exist only from a cluster version on.
FIRST_VERSION = {"state digest": 12, "state group-row": 12, "copies/*": 12}

DATA_TABLES = ("state", "state-2", "journal", "cold", "meta")
GROUP_BYTES = 8
REGISTRY_GROUP = b"\xff" * GROUP_BYTES
SEGMENTS = "state/files/*/*"
SMALL_FILES = ("identity", "starts", "cluster", "founding", "peers/1")
FRAME_HEADER = struct.Struct("<I4xQ8xII4x")
# In a frame of version 2, every block has a header of this length.
BLOCK_HEADER_BYTES = 40


class DrawAgain(Exception):
    """The trial has shown nothing, so it has not passed."""


@dataclass(frozen=True)
class Damage:
    place: str
    # The clients' keys whose rows are closest to it.
    keys_near: list[str]


class BlockHistory:
    """The last two contents of each block of a data directory. A disk that loses a write shows one of them."""

    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        self.contents: dict[tuple[Path, int], list[bytes]] = {}

    def record(self) -> None:
        for pattern in ("*/data.mdb", "log/redo", "identity", SEGMENTS):
            for path in self.data_dir.glob(pattern):
                data = path.read_bytes()
                for start in range(0, len(data), BLOCK_BYTES):
                    block = data[start : start + BLOCK_BYTES]
                    last = self.contents.get((path, start), [])[-1:]
                    if block != bytes(len(block)) and block not in last:
                        self.contents[path, start] = [*last, block]

    def before(self, path: Path, start: int, block: bytes) -> bytes:
        """What the block held earlier, or the block itself if nothing else is known."""
        earlier = (each.ljust(len(block), b"\0") for each in reversed(self.contents.get((path, start), [])))
        return next((each for each in earlier if each != block), block)


def inflict(target: str, fault: str, history: BlockHistory, random: Random) -> Damage:
    """The node must be stopped or paused."""
    store, _, part = target.partition(" ")
    if part:
        path = history.data_dir / store / "data.mdb"
        lmdb = LmdbFile(path)
        places = [(path, place) for place in _places_in_store(lmdb, store, part) if place]
        rows = _client_rows(lmdb)
    else:
        paths = sorted(history.data_dir.glob(SEGMENTS if target == "segment" else target))
        places = [(path, place) for path in paths for place in _places_in_file(path) if place]
        rows = []
    for _ in range(DRAWS_MAX if places else 0):
        path, place = random.choice(places)
        at, bit = random.choice(place), random.randrange(8)
        if _change(path, fault, at, bit, history):
            text = f"{path.relative_to(history.data_dir)}, block {at // BLOCK_BYTES}, byte {at % BLOCK_BYTES}"
            text += f" ({at - place.start} into {len(place)} bytes), bit {bit}" if fault == "flip" else ""
            return Damage(text, _keys_near(rows, at))
    raise DrawAgain("the fault found no place")


def unrepaired_small_file(data_dir: Path) -> str:
    """Names a small file that is not whole. `polyraft inspect` is content with one good copy of each."""
    for name in SMALL_FILES:
        paths = [data_dir / name]
        if (data_dir / "copies").exists() and not name.startswith("peers/"):
            paths.append(data_dir / "copies" / name)
        # A node that has returned with an empty directory lacks some of them.
        if not any(path.exists() for path in paths):
            continue
        for path in paths:
            text, _, checksum = (path.read_bytes() if path.exists() else b"").rpartition(b"crc32c ")
            if checksum != b"%08x\n" % crc32c(text):
                return f"{path.relative_to(data_dir)} is missing or damaged"
    return ""


def _change(path: Path, fault: str, at: int, bit: int, history: BlockHistory) -> bool:
    """Returns whether the file has changed."""
    if fault == "missing":
        path.unlink()
        return True
    if fault == "truncate":
        os.truncate(path, at)
        return True
    start = at - at % BLOCK_BYTES
    with path.open("r+b") as file:
        block = os.pread(file.fileno(), BLOCK_BYTES, start)
        flipped = bytearray(block)
        flipped[at - start] ^= 1 << bit
        changed = {"flip": bytes(flipped), "zero": bytes(len(block)), "older": history.before(path, start, block)}[
            fault
        ]
        if changed != block:
            os.pwrite(file.fileno(), changed, start)
        return changed != block


def _client_rows(lmdb: LmdbFile) -> list[Row]:
    """The versions of the ledger's keys."""
    return [row for row in lmdb.rows_of("state", "state-2") if row.key.startswith(b"vkey", GROUP_BYTES)]


def _keys_near(rows: list[Row], at: int) -> list[str]:
    def distance(row: Row) -> int:
        return 0 if at in row.key_place or at in row.value else abs(row.key_place.start - at)

    return [row.key[GROUP_BYTES + 1 :].partition(b"\0")[0].decode() for row in sorted(rows, key=distance)[:3]]


def _places_in_store(lmdb: LmdbFile, store: str, part: str) -> list[range]:
    rows = lmdb.rows_of(*DATA_TABLES)
    served = _client_rows(lmdb) if store == "state" else rows
    applied = lmdb.rows_of("applied")
    digests = [row for row in applied if row.key.startswith(b"\xff", GROUP_BYTES)]
    return {
        "key": [row.key_place for row in served],
        "value": [row.value for row in served],
        "leaf": _structure(served),
        "branch": [place for table, place in lmdb.branches if table in DATA_TABLES],
        "overflow": [row.value for row in rows if row.overflows],
        "meta": [lmdb.meta],
        "registry": _structure([row for row in rows if row.key.startswith(REGISTRY_GROUP)]),
        "applied": _whole([row for row in applied if row not in digests]),
        "digest": _whole(digests) + _structure(digests),
        "group-row": _whole([row for row in rows if len(row.key) == GROUP_BYTES]),
        "generation": _whole(lmdb.rows_of("redo")),
        "free": _whole(lmdb.rows_of("free")),
    }[part]


def _structure(rows: list[Row]) -> list[range]:
    """What LMDB needs to find these rows in their leaves."""
    return [place for row in rows for place in (row.header, row.leaf_index)]


def _whole(rows: list[Row]) -> list[range]:
    return [place for row in rows for place in (range(row.header.start, row.key_place.stop), row.value)]


def _places_in_file(path: Path) -> list[range]:
    if path.name == "data.mdb":
        return [LmdbFile(path).used()]
    if path.name == "redo":
        return _live_frames(path)
    return [range(path.stat().st_size)]


def _live_frames(redo: Path) -> list[range]:
    log = LmdbFile(redo.with_name("data.mdb"))
    rows = {row.key: log.value_of(row) for row in log.rows_of("redo")}
    present = int.from_bytes(rows.get(b"generation", b"")[:8], "big")
    data = redo.read_bytes()
    frames = []
    for start in range(0, len(data), BLOCK_BYTES):
        version, generation, key_bytes, value_bytes = FRAME_HEADER.unpack_from(data, start)
        if generation == present and version == 1:
            frames.append(span(start, FRAME_HEADER.size + key_bytes + value_bytes))
        elif generation == present and version == 2:
            frames.append(span(start, min(BLOCK_BYTES, BLOCK_HEADER_BYTES + key_bytes + value_bytes)))
    return frames
