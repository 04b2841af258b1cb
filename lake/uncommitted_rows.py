"""Rows that a worker holds for its next transaction, and that readers see already.

A transaction costs some twenty flushes of the disk. Where little comes, a worker therefore makes one in minutes, and
writes what it will have, rows and links, to `held/<holder>-<number>.rows` meanwhile: again for each few rows, and
without waiting for the disk. Readers take the rows of those files whose links go on from where the published snapshot
is: once the transaction is published, its rows are in the tables' own files, and they do so no more.

**Delivery**: who reads these files, and the log after them, has each row once, and never one less than before. Anybody
may commit what is held (`Commits.settle`), so that it can be changed; the holder then finds that its chains have moved
on. Power loss takes the files; their rows come out of the log again. **Bounds**: HELD_BYTES_MAX of rows and
states a file.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterable, Mapping, Sequence

import msgspec
import pyarrow as pa

from edgewater.errors import StopError
from edgewater.limits import MIB
from lake.stores import paths
from lake.stores.storage import Storage, retry_of
from lake.tables.schema import arrow_schema, fitted
from lake.tables.staging import Link
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import VERSION, Column, Decision, seal, unseal

__all__ = ["HELD_BYTES_MAX", "Held", "HeldRows", "encoded_rows", "rows_of"]

HELD_BYTES_MAX = MIB
_FORMAT = "edgewater-held-rows"
_NAME = re.compile(r"([0-9a-f]{32})-(\d{1,18})\.rows")
_TRIES = 5
_KEPT_US = 60_000_000


class _Head(msgspec.Struct, frozen=True):
    format: str
    version: int
    at_us: int
    links: tuple[Link, ...]
    sizes: dict[str, int]
    rows_crc32: int


class Held(msgspec.Struct, frozen=True):
    """The transaction that somebody will make: when it was written, its links, and table -> rows."""

    name: str
    at_us: int
    links: tuple[Link, ...]
    tables: dict[str, pa.Table]

    @property
    def chains(self) -> set[tuple[str, int]]:
        """The (job, partition) that it moves on."""
        return {(link.job, link.partition) for link in self.links}

    def goes_on_from(self, at: Mapping[tuple[str, int], int]) -> bool:
        """Whether its chains are `at` the transactions that it was made from."""
        return all(at.get((link.job, link.partition), 0) == link.origin_transaction for link in self.links)


class HeldRows:
    """One handle's view of what is held in a lake; what it writes itself takes the place of what it wrote before."""

    def __init__(self, storage: Storage, holder: str) -> None:
        self._storage = storage
        self._holder = holder
        self._number = 0
        self._read: dict[str, Held] = {}

    def write(self, tables: Mapping[str, pa.Table], links: Sequence[Link], at_us: int) -> None:
        """Let readers see `tables`, with all that was held here before. RetryError: storage."""
        parts = {name: encoded_rows(rows) for name, rows in tables.items()}
        content = b"".join(parts.values())
        sizes = {name: len(part) for name, part in parts.items()}
        head = _Head(_FORMAT, VERSION, at_us, tuple(links), sizes, zlib.crc32(content))
        path = self._path(self._number + 1)
        try:
            with self._storage.open_output(path) as output:
                output.write(seal(head) + content)
        except OSError as error:
            self._storage.delete(path)
            raise retry_of(error, f"writing {path}") from error
        self._number += 1
        if self._number > 1:
            self._storage.delete(self._path(self._number - 1))

    def _path(self, number: int) -> str:
        return f"{paths.HELD}/{self._holder}-{number}.rows"

    def read(self, listed: Iterable[str] | None = None) -> list[Held]:
        """The last that each holder has written. `listed`: the names in the folder, where they are known."""
        found: dict[str, Held] = {}
        for _ in range(_TRIES):
            found = {}
            found_names = self._storage.list(paths.HELD) if listed is None else listed
            names, listed = [match for name in found_names if (match := _NAME.fullmatch(name))], None
            for match in sorted(names, key=lambda match: -int(match[2])):
                if match[1] not in found and (held := self._of(match[0])) is not None:
                    found[match[1]] = held
            if len(found) == len({match[1] for match in names}):
                break  # else one went since it was listed, as the next one is there, or is half written
        self._read = {held.name: held for held in found.values()}
        return [*found.values()]

    def _of(self, name: str) -> Held | None:
        if name in self._read:
            return self._read[name]
        content = self._storage.read(f"{paths.HELD}/{name}")
        return None if content is None else _decoded(name, content)

    def counting(self, held: Iterable[Held], log_state: LogState) -> list[Held]:
        """Those of `held` that go on from the published snapshot; where two do so for one chain, the newer one."""
        at = {key: chain.transaction for key, chain in log_state.chains.items()}
        for record in reversed(log_state.pending.values()):
            assert isinstance(record.body, Decision), "only decisions are pending"
            at.update({(link.job, link.partition): link.origin for link in record.body.links})
        found: list[Held] = []
        taken: set[tuple[str, int]] = set()
        for each in sorted(held, key=lambda each: -each.at_us):
            if each.goes_on_from(at) and not taken & each.chains:
                taken |= each.chains
                found.append(each)
        return found

    def is_next(self, held: Held, log_state: LogState) -> bool:
        """Whether `held` can be committed now."""
        return held.goes_on_from({key: chain.transaction for key, chain in log_state.chains.items()})

    def forget(self, log_state: LogState, now_us: int) -> None:
        """Delete what others held, when it does not count any more, and what was cut short by power loss."""
        held = self.read()
        needed = {each.name for each in self.counting(held, log_state)}
        # What went on from there a moment ago is the place of a holder that will write the next one.
        needed |= {each.name for each in held if each.at_us > now_us - _KEPT_US}
        for name in self._storage.list(paths.HELD):
            if name not in needed and not name.startswith(self._holder):
                self._storage.delete(f"{paths.HELD}/{name}")


def encoded_rows(rows: pa.Table) -> bytes:
    """As a stream of Arrow."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, rows.schema, options=pa.ipc.IpcWriteOptions(compression="zstd")) as writer:
        writer.write_table(rows.unify_dictionaries().combine_chunks())
    content: bytes = sink.getvalue().to_pybytes()
    return content


def _decoded(name: str, content: bytes) -> Held | None:
    """None: it is not whole, or of a newer version, whose rows come with their transaction."""
    line, _, rest = content.partition(b"\n")
    try:
        head = unseal(line + b"\n", _FORMAT, _Head, name)
    except StopError:
        return None
    if zlib.crc32(rest) != head.rows_crc32:
        return None
    tables, at = {}, 0
    for table, size in head.sizes.items():
        tables[table] = pa.ipc.open_stream(pa.py_buffer(rest[at : at + size])).read_all()
        at += size
    return Held(name, head.at_us, head.links, tables)


def rows_of(held: Iterable[Held], table: str, columns: tuple[Column, ...]) -> pa.Table | None:
    """The rows of `table` in `held`, with its `columns`; None when there are none."""
    schema = arrow_schema(columns)
    parts = [fitted(each.tables[table], columns, table).cast(schema) for each in held if table in each.tables]
    rows = pa.concat_tables(parts) if parts else None
    return rows if rows is not None and rows.num_rows else None
