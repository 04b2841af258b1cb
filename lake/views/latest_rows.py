"""Compute rows of the view `latest` for a caller that polls, without a query while live rows are added.

SQL finds the candidates in the data files, and its result is cached. Small new files and the uncommitted rows are then
merged in here, by the rules of `latest_view.py`. tests/property/test_latest_rows.py checks that both give the same
answer.
"""

import math
from collections import defaultdict
from collections.abc import Collection, Iterator
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from pyarrow.fs import FileSystem

from edgewater.protocol.streams import READINGS, READINGS_TEXT
from lake.query.caches.result_cache import query_if_changed
from lake.query.engine import QueryLimits, run_query
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.stores.retries import read_parquet
from lake.tables.future_rows import AHEAD_US
from lake.views.latest_view import build_candidates

_ADDED_FILES_MAX = 8
_ADDED_FILE_ROWS_MAX = 50_000
_INFINITE_US = (1 << 63) - 1
_AHEAD = pa.scalar(AHEAD_US, pa.duration("us"))

_Reading = tuple[str, str]
"""A device and the name of one of its readings."""


class LatestRow(NamedTuple):
    """A row of `readings` or `readings_text`. Its `value` is a number or a text, and its times are in microseconds."""

    value: Any
    ts: int | None
    received_at: int | None
    unset_clock: str | None
    epoch: int | None
    seq: int | None
    row: int | None

    @property
    def number(self) -> float | None:
        return self.value if isinstance(self.value, float) else None

    @property
    def is_ahead(self) -> bool:
        return self.ts is not None and self.received_at is not None and self.ts > self.received_at + AHEAD_US

    @property
    def at_s(self) -> float | None:
        """The Unix time of the row, or that of its arrival if the clock was not set."""
        return _to_seconds(self.ts if self.unset_clock is None else self.received_at)

    @property
    def seen_at_s(self) -> float | None:
        """The same as `at_s`, except that a row that is ahead has the time of its arrival too."""
        return _to_seconds(self.received_at) if self.is_ahead else self.at_s


class LatestRows(NamedTuple):
    """By device and name, the latest of all `values`, and the latest of the `numbers` alone.

    Where the view has both a number and a text, `values` has the number.
    """

    values: dict[_Reading, LatestRow]
    numbers: dict[_Reading, LatestRow]


_COLUMNS = ["device", "name", *LatestRow._fields]


def read_latest_rows(
    snapshot: InternalSnapshot, devices: Collection[str], names: Collection[str], limits: QueryLimits
) -> LatestRows:
    """Return the latest rows of the readings `names` of `devices`."""
    if not devices or not names:
        return LatestRows({}, {})

    selection = sorted(devices), sorted(names)
    numbers = _read_candidates(snapshot, READINGS, *selection, limits)
    texts = _read_candidates(snapshot, READINGS_TEXT, *selection, limits)

    latest_numbers = {reading: _choose_winner(rows) for reading, rows in numbers.items()}
    values = dict(latest_numbers)
    for reading, rows in texts.items():
        latest_text = _choose_winner(rows)
        if reading not in numbers:
            values[reading] = latest_text
        elif latest_text.value:  # An empty text only means a missing number.
            values[reading] = _choose_winner(_merge_candidates(numbers[reading], rows))
    return LatestRows(values, latest_numbers)


_Candidates = dict[bool, LatestRow]
"""The one or two candidates of a reading, by whether they are ahead."""


def _read_candidates(
    snapshot: InternalSnapshot, table: str, devices: list[str], names: list[str], limits: QueryLimits
) -> dict[_Reading, _Candidates]:
    files = snapshot.files(table)

    def query_files() -> pa.Table:
        relations, select = build_candidates(snapshot, table, files)
        committed = [replace(relation, rows=None) for relation in relations]
        sql = f"FROM ({select}) WHERE value IS NOT NULL AND device IN ? AND name IN ?"
        return run_query(committed, sql, [devices, names], limits, is_checked=True).arrow().select(_COLUMNS)

    def add_files(earlier: pa.Table, added: set[str]) -> pa.Table | None:
        if len(added) > _ADDED_FILES_MAX:
            return None
        filesystem = snapshot.relation_with_files(table, None).filesystem
        parts = [earlier]
        for file in added:
            rows = read_parquet(file, partial(_read_small_file, file, filesystem))
            if rows is None:
                return None
            parts.append(_preselect(rows.cast(earlier.schema), devices, names))
        return _preselect(pa.concat_tables(parts), devices, names).combine_chunks()

    parts = []
    if files:
        key = "latest", table, tuple(devices), tuple(names)
        parts.append(query_if_changed(key, files, query_files, add_files))
    if (uncommitted := snapshot.uncommitted_rows(table)) is not None:
        parts.append(_preselect(uncommitted.select(_COLUMNS), devices, names))

    candidates = defaultdict[_Reading, _Candidates](dict)
    for part in parts:
        for reading, row in _iterate_rows(part):
            is_ahead = row.is_ahead
            rival = candidates[reading].get(is_ahead)
            if rival is None or _is_later(row, rival):
                candidates[reading][is_ahead] = row
    return candidates


def _read_small_file(file: str, filesystem: FileSystem | None) -> pa.Table | None:
    """Return the rows of a data file, or None if it is large or an earlier release wrote it without some columns."""
    location = file if filesystem is None else file.partition("://")[2]
    with pq.ParquetFile(location, filesystem=filesystem) as parquet:
        if parquet.metadata.num_rows > _ADDED_FILE_ROWS_MAX or not set(_COLUMNS) <= set(parquet.schema_arrow.names):
            return None
        return parquet.read(_COLUMNS, use_threads=False).select(_COLUMNS)


def _preselect(rows: pa.Table, devices: list[str], names: list[str]) -> pa.Table:
    """Return few rows that include the candidates of the selected readings, because rows are expensive in Python."""
    has_device = pc.is_in(rows["device"], pa.array(devices, pa.string()))
    has_name = pc.is_in(rows["name"], pa.array(names, pa.string()))
    rows = rows.filter(pc.and_(pc.and_(has_device, has_name), rows["value"].is_valid()))

    is_ahead = pc.greater(rows["ts"], pc.add(rows["received_at"], _AHEAD)).fill_null(False)
    seen_at = pc.if_else(is_ahead, rows["received_at"], rows["ts"])
    keys = {"device": rows["device"], "name": rows["name"], "ahead": is_ahead, "set": rows["unset_clock"].is_null()}
    groups = pa.table({**keys, "seen_at": seen_at}).group_by(list(keys), use_threads=False)
    newest = groups.aggregate([("seen_at", "max")])["seen_at_max"]
    return rows.filter(pc.is_in(seen_at, newest))


def _iterate_rows(rows: pa.Table) -> Iterator[tuple[_Reading, LatestRow]]:
    columns = []
    for column in rows.select(_COLUMNS).columns:
        plain = column.cast(pa.int64()) if pa.types.is_timestamp(column.type) else column
        columns.append(plain.to_pylist())

    for device, name, *fields in zip(*columns, strict=True):
        yield (device, name), LatestRow(*fields)


def _merge_candidates(numbers: _Candidates, texts: _Candidates) -> _Candidates:
    merged = dict(numbers)
    for is_ahead, text in texts.items():
        number = numbers.get(is_ahead)
        if number is None or _rank_by_time(text) > _rank_by_time(number):
            merged[is_ahead] = text
        elif _rank_by_time(text) == _rank_by_time(number):
            merged[is_ahead] = number._replace(received_at=max(number.received_at, text.received_at, key=_rank_time))
    return merged


def _choose_winner(candidates: _Candidates) -> LatestRow:
    if len(candidates) == 1:
        return next(iter(candidates.values()))
    return max(candidates.values(), key=_rank_by_arrival)


def _is_later(row: LatestRow, other: LatestRow) -> bool:
    rank, other_rank = _rank_by_time(row), _rank_by_time(other)
    if rank != other_rank:
        return rank > other_rank
    return _rank_by_origin(row) > _rank_by_origin(other)


def _rank_by_arrival(row: LatestRow) -> tuple[bool, float, bool]:
    arrival = row.ts if row.received_at is None else row.received_at
    return row.unset_clock is None, _rank_time(arrival), not row.is_ahead


def _rank_by_time(row: LatestRow) -> tuple[bool, float, float]:
    seen_at = row.received_at if row.is_ahead else row.ts
    return row.unset_clock is None, _rank_time(seen_at), _rank_time(row.ts)


def _rank_by_origin(row: LatestRow) -> tuple[Any, ...]:
    position = [math.inf if part is None else part for part in (row.epoch, row.seq, row.row)]
    is_nan = row.number is not None and math.isnan(row.number)  # In SQL, NaN is the highest number.
    return position, is_nan, 0 if is_nan else row.value, _rank_time(row.received_at)


def _rank_time(time_us: int | None) -> float:
    return -math.inf if time_us is None else time_us


def _to_seconds(time_us: int | None) -> float | None:
    return None if time_us is None or abs(time_us) >= _INFINITE_US else time_us / 1e6
