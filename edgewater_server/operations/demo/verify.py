"""Verify that a lake holds every row that its devices accepted, exactly once. `edgewater demo` and tests use this.

A ledger is a copy of everything that a spool accepted, written in the spool's own transaction (setting `agent.ledger`).
Each ledger row must be in the lake's `readings` table exactly once, with the same identity (device, epoch, seq, row)
and values (ts, name, value), unless a gap record says that its batch was dropped. The lake must have no other rows of
these devices.

Column values are decoded here independently of the code that writes the lake.

Limits: the comparison needs about 500 bytes of memory per row, and is meant for up to a few million rows.
"""

import itertools
import math
import sqlite3
import struct
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from operator import itemgetter
from pathlib import Path
from typing import Any

import lake
from edgewater.protocol.columns import Column
from edgewater.protocol.wire import Kind, decode_columns, decode_header

Row = tuple[str, int, int, int, int, str, float | str | None]
"""The device, epoch, seq, row, ts (microseconds), name and value. NaN becomes "nan", so that it equals itself."""


@dataclass(frozen=True, slots=True)
class LedgerComparison:
    """The number of rows in the ledgers, and how many of them the lake has once, never or more than once.

    `foreign` counts rows of these devices that are in no ledger. A row with a wrong value is both missing and foreign.
    """

    accepted: int
    landed_once: int
    dropped: int
    missing: int
    doubled: int
    foreign: int
    examples: tuple[str, ...]

    @property
    def equal(self) -> bool:
        """Whether the lake has each accepted row exactly once, apart from recorded drops, and no other rows."""
        return self.accepted == self.landed_once + self.dropped and not (self.missing or self.doubled or self.foreign)


def _decode_column_values(column: Column) -> list[Any]:
    if column.type == "dictionary":
        code = {1: "B", 2: "h", 4: "i"}[column.width]
        return [column.names[i] for i in struct.unpack(f"<{column.rows}{code}", column.buffers[0])]
    if column.type == "string":
        offsets = struct.unpack(f"<{column.rows + 1}i", column.buffers[0])
        return [column.buffers[1][a:b].decode() for a, b in itertools.pairwise(offsets)]
    return list(struct.unpack(f"<{column.rows}{'d' if column.type == 'float64' else 'q'}", column.buffers[0]))


def _replace_nan(value: float | None) -> float | str | None:
    return "nan" if value is not None and math.isnan(value) else value


def message_rows(message: bytes) -> Iterator[Row]:
    """Yield the rows of a batch of the stream `readings`. Other messages yield nothing."""
    header, body = decode_header(message)
    if header.kind is not Kind.BATCH or header.stream != "readings":
        return
    columns = {column.name: _decode_column_values(column) for column in decode_columns(header, body)}
    for row, (ts, name, value) in enumerate(zip(columns["ts"], columns["name"], columns["value"], strict=True)):
        yield (header.device, header.epoch, header.seq_first, row, ts, name, _replace_nan(value))


def ledger_rows(spool: Path) -> Iterator[Row]:
    """Yield every row that the spool at this path accepted, in order."""
    connection = sqlite3.connect(f"file:{spool}?mode=ro", uri=True)
    try:
        for (message,) in connection.execute("SELECT message FROM ledger ORDER BY epoch, seq"):
            yield from message_rows(message)
    finally:
        connection.close()


def _count_lake_rows(snapshot: lake.Snapshot, devices: Iterable[str]) -> Counter[Row]:
    device_names = set(devices)
    counts: Counter[Row] = Counter()
    columns = ["device", "epoch", "seq", "row", "ts", "name", "value"]
    table = snapshot.scan("readings", columns=columns)
    for batch in table.to_batches(max_chunksize=50_000):
        index = batch.schema.get_field_index("ts")
        lists = [
            (batch.column(i).cast("int64") if i == index else batch.column(i)).to_pylist() for i in range(len(columns))
        ]
        for device, epoch, seq, row, ts, name, value in zip(*lists, strict=True):
            if device in device_names:
                counts[device, epoch, seq, row, ts, name, _replace_nan(value)] += 1
    return counts


def _select_dropped_rows(snapshot: lake.Snapshot, rows: Counter[Row]) -> Counter[Row]:
    """Return the rows whose seq is listed in the table `skipped`.

    A damaged spool can skip a huge number of seqs, so the ranges are searched rather than expanded. Two ranges of one
    epoch are either equal (there is one per stream) or disjoint.
    """
    ranges: dict[tuple[str, int], list[tuple[int, int]]] = defaultdict(list)
    if rows and "skipped" in snapshot.tables:
        table = snapshot.scan("skipped", columns=["device", "epoch", "seq_first", "seq_last"])
        for row in table.to_pylist():
            if row["device"] is not None:  # A gap of unknown extent excuses no row.
                ranges[row["device"], row["epoch"]].append((row["seq_first"], row["seq_last"]))
    for session_ranges in ranges.values():
        session_ranges.sort()

    def is_skipped(device: str, epoch: int, seq: int) -> bool:
        skipped = ranges.get((device, epoch), [])
        index = bisect_right(skipped, seq, key=itemgetter(0))
        return index > 0 and seq <= skipped[index - 1][1]

    return Counter({row: count for row, count in rows.items() if is_skipped(*row[:3])})


def compare_with_ledgers(spools: Iterable[Path], lake_directory: Path) -> LedgerComparison:
    """Compare the lake's latest published snapshot with the ledgers of these spools."""
    snapshot = lake.open(lake_directory, timezone="UTC").snapshot()
    accepted: Counter[Row] = Counter()
    for spool in spools:
        accepted.update(ledger_rows(spool))
    in_lake = _count_lake_rows(snapshot, {row[0] for row in accepted})
    absent = accepted - in_lake
    dropped = _select_dropped_rows(snapshot, absent)
    missing = absent - dropped
    extra = in_lake - accepted
    doubled = Counter({row: n for row, n in extra.items() if row in accepted})
    foreign = extra - doubled
    examples = [
        f"{kind}: {row}"
        for kind, rows in (("missing", missing), ("doubled", doubled), ("foreign", foreign))
        for row in sorted(rows, key=str)[:3]
    ]
    return LedgerComparison(
        accepted=accepted.total(),
        landed_once=accepted.total() - absent.total(),
        dropped=dropped.total(),
        missing=missing.total(),
        doubled=doubled.total(),
        foreign=foreign.total(),
        examples=tuple(examples),
    )
