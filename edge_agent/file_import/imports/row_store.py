"""Keep a copy of every imported row in the import store, in blocks of one device and stream (see `series.py`).

A block belongs to an import, and has one of these roles:

    new      read from the file, and not yet compared; it never outlives its transaction
    queued   to be sent with the import's tag
    sent     handed to the backlog; the lake should have exactly these rows with the tag
    shared   in the import's file too, but not sent, because the import `holder` had sent them
    live     in the import's file, but not sent, because the lake had them as live readings (`live_overlap.py`)
    tail     the rows at the end of a file whose last line may be incomplete

Limits: `read_windows` holds about WINDOW_ROWS rows in memory, unless more than that have one timestamp.
"""

from __future__ import annotations

import contextlib
import itertools
import sqlite3
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal, NamedTuple, TypeAlias

from .import_store import ImportStore
from .series import Series, count_rows, cut_series, decode_series, encode_series, find_time_range, join_series

WINDOW_ROWS = 100_000
_SAMPLES_PER_WINDOW = 500

Role: TypeAlias = Literal["new", "queued", "sent", "shared", "live", "tail"]


class Label(NamedTuple):
    """Whose rows a block has. `holder` differs from `import_id` only in shared blocks."""

    role: Role
    import_id: int
    holder: int
    device: str
    stream: str


class Block(NamedTuple):
    """A stored block without its rows, whose times range from `first` to `last`."""

    id: int
    label: Label
    first: int
    last: int
    rows: int


Window: TypeAlias = dict[Label, dict[str, Series]]
"""All rows of some blocks within a period, by label and name."""


def group_blocks(blocks: Iterable[Block]) -> Iterator[list[Block]]:
    """Group blocks by device and stream."""
    by_source: dict[tuple[str, str], list[Block]] = {}
    for block in blocks:
        by_source.setdefault((block.label.device, block.label.stream), []).append(block)
    return iter(by_source.values())


def select_overlapping(blocks: Iterable[Block], others: Iterable[Block]) -> list[Block]:
    """Return the `blocks` whose range of times overlaps that of one of the `others`."""
    ranges = sorted((other.first, other.last) for other in others)
    firsts = [first for first, _ in ranges]
    reaches = [*itertools.accumulate((last for _, last in ranges), max)]
    return [
        block for block in blocks if (count := bisect_right(firsts, block.last)) and reaches[count - 1] >= block.first
    ]


class RowStore:
    """The blocks of an import store. Changes must be made in one of its transactions."""

    def __init__(self, store: ImportStore) -> None:
        self._execute = store.execute

    def add(self, label: Label, series: Sequence[Series]) -> None:
        if series:
            values = (*label, *find_time_range(series), count_rows(series))
            block_id = self._execute("INSERT INTO blocks VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?)", values).lastrowid
            self._execute("INSERT INTO bodies VALUES (?, ?)", (block_id, encode_series(series)))

    def find(self, role: Role, *, within: tuple[int, int] | None = None, **equal: int | str) -> list[Block]:
        """Return the blocks whose label has the `equal` values and that overlap `within`, by device and then age."""
        where = "".join(f" AND {name} = ?" for name in equal) + (" AND last >= ? AND first <= ?" if within else "")
        rows = self._execute(f"SELECT * FROM blocks WHERE role = ?{where}", (role, *equal.values(), *(within or ())))  # noqa: S608 - constants
        blocks = [Block(row[0], Label(*row[1:6]), *row[6:]) for row in rows]
        return sorted(blocks, key=lambda block: (block.label.device, block.label.stream, block.id))

    def read(self, block: Block) -> list[Series]:
        return decode_series(self._execute("SELECT body FROM bodies WHERE id = ?", (block.id,)).fetchone()[0])

    def delete(self, blocks: Iterable[Block]) -> None:
        for block in blocks:
            self._execute("DELETE FROM blocks WHERE id = ?", (block.id,))
            self._execute("DELETE FROM bodies WHERE id = ?", (block.id,))

    def set_role(self, blocks: Iterable[Block], role: Role) -> None:
        for block in blocks:
            self._execute("UPDATE blocks SET role = ? WHERE id = ?", (role, block.id))

    def read_windows(self, blocks: Sequence[Block], *, delete: Iterable[Block] = ()) -> Iterator[Window]:
        """Yield the rows of `blocks`, period by period. The blocks `delete` are deleted once they have been read."""
        if sum(block.rows for block in blocks) <= WINDOW_ROWS:
            window = _build_window((block.label, self.read(block)) for block in blocks)
            self.delete(delete)
            yield window
            return
        cuts = self._choose_cuts(blocks)
        # The rows of a file may be in any order. Sorting them into a temporary file takes one pass nevertheless.
        with contextlib.closing(sqlite3.connect("")) as scratch:
            scratch.execute("CREATE TABLE pieces (period INTEGER, block INTEGER, body BLOB)")
            scratch.execute("CREATE INDEX pieces_by_period ON pieces (period, block)")
            for index, block in enumerate(blocks):
                pieces = cut_series(self.read(block), cuts).items()
                rows = ((period, index, encode_series(series)) for period, series in pieces)
                scratch.executemany("INSERT INTO pieces VALUES (?, ?, ?)", rows)
            self.delete(delete)
            for period in range(len(cuts) + 1):
                found = scratch.execute("SELECT block, body FROM pieces WHERE period = ? ORDER BY block", (period,))
                yield _build_window((blocks[index].label, decode_series(body)) for index, body in found)

    def _choose_cuts(self, blocks: Sequence[Block]) -> list[int]:
        """Return times that divide the rows of `blocks` into periods of about WINDOW_ROWS."""
        stride = max(1, WINDOW_ROWS // _SAMPLES_PER_WINDOW) | 1
        samples: list[int] = []
        offset = 0
        for block in blocks:
            for series in self.read(block):
                samples += series.times[offset::stride]
                offset = (offset - len(series.times)) % stride
        step = WINDOW_ROWS // stride
        return sorted(set(sorted(samples)[step::step]))


def _build_window(blocks: Iterable[tuple[Label, list[Series]]]) -> Window:
    pieces: dict[Label, dict[str, list[Series]]] = {}
    for label, block in blocks:
        by_name = pieces.setdefault(label, {})
        for series in block:
            by_name.setdefault(series.name, []).append(series)
    return {label: {name: join_series(parts) for name, parts in named.items()} for label, named in pieces.items()}
