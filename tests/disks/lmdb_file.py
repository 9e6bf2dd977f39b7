"""Finds the live pages and rows of a sound `data.mdb`, so that a fault can be aimed at them.

It reads the layout of LMDB 0.9 on a little-endian machine of 64 bits. Places are ranges of bytes in the file.
"""

import struct
from dataclasses import dataclass
from pathlib import Path

PAGE_HEADER_BYTES = 16
ROW_HEADER_BYTES = 8
# Offsets in every page.
FLAGS_AT = 10
# Offsets in the two meta pages.
PAGE_SIZE_AT, FREE_TREE_AT, MAIN_TREE_AT, TRANSACTION_AT, META_END = 40, 40, 88, 144, 152
# The offset of the root's page number in the record of a tree.
ROOT_AT = 40
NO_PAGE = 2**64 - 1
PAGE_IS_BRANCH = 1
ROW_OVERFLOWS = 1


def span(start: int, length: int) -> range:
    return range(start, start + length)


@dataclass(frozen=True)
class Row:
    table: str
    key: bytes
    header: range
    value: range
    overflows: bool
    # The flags, the bounds and the row pointers of its leaf.
    leaf_index: range

    @property
    def key_place(self) -> range:
        return span(self.header.stop, len(self.key))


class LmdbFile:
    """LMDB's own trees appear as the tables `free` and `main`."""

    def __init__(self, path: Path) -> None:
        self.data = path.read_bytes()
        self.page_bytes = self._number("I", PAGE_SIZE_AT)
        self.rows: list[Row] = []
        # The table of each branch page, and the place of its keys and children.
        self.branches: list[tuple[str, range]] = []
        newest = max(0, self.page_bytes, key=lambda start: self._number("Q", start + TRANSACTION_AT))
        self.meta = range(newest + PAGE_HEADER_BYTES, newest + META_END)
        self._read_tree("free", newest + FREE_TREE_AT)
        self._read_tree("main", newest + MAIN_TREE_AT)
        for table in self.rows_of("main"):
            self._read_tree(table.key.rstrip(b"\0").decode(), table.value.start)

    def rows_of(self, *tables: str) -> list[Row]:
        return [row for row in self.rows if row.table in tables]

    def value_of(self, row: Row) -> bytes:
        return self.data[row.value.start : row.value.stop]

    def used(self) -> range:
        """A file that is cut anywhere in this range loses a row."""
        return range(max(row.value.stop for row in self.rows))

    def _number(self, layout: str, at: int) -> int:
        return int(struct.unpack_from(f"<{layout}", self.data, at)[0])

    def _read_tree(self, table: str, record_at: int) -> None:
        root = self._number("Q", record_at + ROOT_AT)
        if root != NO_PAGE:
            self._read_page(table, root)

    def _read_page(self, table: str, page: int) -> None:
        start = page * self.page_bytes
        own_number, page_flags, pointers_end, rows_start = struct.unpack_from("<Q2xHHH", self.data, start)
        if own_number != page:
            raise ValueError(f"page {page} of table {table} has the number {own_number}")
        index = range(start + FLAGS_AT, start + pointers_end)
        rows_at = [start + self._number("H", at) for at in range(start + PAGE_HEADER_BYTES, index.stop, 2)]
        if page_flags & PAGE_IS_BRANCH:
            self.branches.append((table, range(start + rows_start, start + self.page_bytes)))
            for at in rows_at:
                self._read_page(table, int.from_bytes(self.data[at : at + 6], "little"))
        else:
            self.rows += [self._row(table, at, index) for at in rows_at]

    def _row(self, table: str, at: int, leaf_index: range) -> Row:
        value_bytes, flags, key_bytes = struct.unpack_from("<IHH", self.data, at)
        header = span(at, ROW_HEADER_BYTES)
        key_end = header.stop + key_bytes
        overflows = bool(flags & ROW_OVERFLOWS)
        value_at = self._number("Q", key_end) * self.page_bytes + PAGE_HEADER_BYTES if overflows else key_end
        return Row(table, self.data[header.stop : key_end], header, span(value_at, value_bytes), overflows, leaf_index)
