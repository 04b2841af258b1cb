"""Delete the rows of an import (see `edgewater.protocol.imported_rows`) from the lake.

The rows are found by their tag in `readings`, `readings_text` and `dead_letters`. They are then deleted by their origin
(device, epoch, seq, row), also from the tables of steps that have kept these columns. Minutes, hours and the other
derived tables follow, as after any deletion.

Guarantees: each `delete` is one transaction, and removes no row without the tag from the built-in tables. Mappings'
superseded rows, which have no tag, go through `delete_by_origin()`.

Limits: the rows in the ranges of one call are held in memory.
"""

import json
import re
import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import StopError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.imported_rows import RowKey, RowRange, SeriesKey, Sessions, build_row_keys, format_import_mark
from edgewater.protocol.streams import DEAD_LETTERS, IMPORTED, MINUTES, READINGS, READINGS_TEXT
from edgewater.protocol.time_units import us_to_datetime
from lake.commits import Commits, open_commits
from lake.derived.hours_definition import find_expired_hours_end
from lake.derived.plan import HOUR_US
from lake.derived.readers import list_frozen_readers
from lake.devices.completeness import DEFAULT_JOB
from lake.devices.corrected_forms import RecordedCorrections
from lake.devices.corrections import CorrectionRecord, list_corrected_keys, read_records
from lake.devices.live_readings import LakeLiveReadings
from lake.staging.predicates import RowPredicate, parse_predicate
from lake.staging.row_deletion import get_filterable_columns
from lake.stores.location import locate_lake
from lake.tables.minute_view import MINUTE_US
from lake.tables.schema import BUILTIN_TABLES, STORED_HOURS
from lake.user_transactions.commit import TableEdits, commit, commit_pending_rows
from lake.user_transactions.minute_rollup import read_readings_cutoff

if TYPE_CHECKING:
    from lake.snapshots.catalog import CatalogEntry
    from lake.snapshots.internal_snapshot import InternalSnapshot

TIMEOUT_S = 120.0
JOBS_WAIT_S = 10.0
"""How long to wait for jobs other than the default one, which may have been stopped for good."""

_POLL_S = 0.2
_STREAMS = (READINGS, READINGS_TEXT)
_ORIGIN_COLUMNS = {"device": "string", "epoch": "long", "seq": "long"}.items()
_RANGES_SQL = """SELECT unnest(from_json(?,
    '[{"g": "VARCHAR", "d": "VARCHAR", "a": "BIGINT", "b": "BIGINT"}]'), recursive := true)"""
_RUNS_SQL = """SELECT d, e, s, unnest(range(a, b + 1)) AS r FROM (SELECT unnest(from_json(?,
    '[{"d": "VARCHAR", "e": "BIGINT", "s": "BIGINT", "a": "BIGINT", "b": "BIGINT"}]'), recursive := true))"""
_DEAD_LETTER_ROW = "(hash(topic, reason, payload) >> 2)::BIGINT"
"""A dead letter has no column `row`, so its content tells it from the others of its batch."""


def open_imported_rows(directory: Path | None, location: str) -> LakeImportedRows | None:
    """Open the lake of the stack in `directory`, or else the one at `location`. Return None if there is neither."""
    found = (locate_lake(directory) if directory else None) or location
    return LakeImportedRows(open_commits(found)) if found else None


class LakeImportedRows(LakeLiveReadings):
    """Implements `ImportedRows`, which describes the methods."""

    def close(self) -> None:
        self._lake.close()

    def read_corrections(self, devices: Iterable[str]) -> dict[str, RecordedCorrections]:
        history = read_records(self._lake.snapshot(held=False), devices)
        return {device: RecordedCorrections(records) for device, records in history.items()}

    def read_imported(self, table: str, times: Mapping[SeriesKey, Sequence[int]]) -> dict[SeriesKey, Counter[RowKey]]:
        return self._read_keys(table, times, is_imported=True)

    def check_deletable(self, ranges: Sequence[RowRange]) -> None:
        snapshot = self._lake.snapshot(merged=False)
        cutoff_us = read_readings_cutoff(snapshot)
        if cutoff_us is None:
            return  # No readings have expired, so their minutes and hours can be computed again.

        readings = [item for item in ranges if item.table == READINGS]
        for table, column, width_us, end_us in (
            (MINUTES, "minute", MINUTE_US, cutoff_us),
            (STORED_HOURS, "hour", HOUR_US, find_expired_hours_end(snapshot)),
        ):
            expired = _clip_to_expired(readings, width_us, end_us)
            if not expired or table not in snapshot.tables:
                continue

            sql = (
                f"SELECT d FROM {table} JOIN ({_RANGES_SQL}) ON device = d AND epoch_us({column}) BETWEEN a AND b "  # noqa: S608 - constants
                "LIMIT 1"
            )
            if matches := snapshot.query(sql, [_encode_ranges(expired)]).dicts():
                device = matches[0]["d"]
                raise _build_retention_error([item for item in expired if item.device == device])

    def wait_for(self, sessions: Sessions, timeout_s: float) -> list[str]:
        started_s = time.monotonic()
        while True:
            commit_pending_rows(self._lake)
            jobs = {entry.job: entry.job_name for entry in _list_steps(self._lake.snapshot(held=False))}
            lagging = sorted(name for job, name in jobs.items() if not self._has_batches(job, sessions))
            waited_s = time.monotonic() - started_s

            if self._has_batches(DEFAULT_JOB, sessions):
                if not lagging or waited_s >= min(timeout_s, JOBS_WAIT_S):
                    # The positions were read after the last publication, so they may be ahead of the tables.
                    commit_pending_rows(self._lake)
                    return lagging
            elif waited_s >= timeout_s:
                raise StopError(
                    f"imported rows have not reached the lake {self._lake.location} within {timeout_s:g} s, so they "
                    "cannot be deleted yet; check that they were sent to this lake and that its worker runs "
                    "(edgewater status), then run the same command again"
                )
            time.sleep(_POLL_S)

    def _has_batches(self, job: str, sessions: Sessions) -> bool:
        missing = dict(sessions)
        for name, partition in self._lake.list_positions():
            if name == job and (state := self._lake.read_position(job, partition).state):
                dedup = PartitionDedup.from_bytes(state)
                arrived = {key for key, epoch in dedup.epochs().items() if epoch.acknowledged >= missing.get(key, 0)}
                forgotten = {key for key in missing if dedup.is_expired(*key, from_file=True)}
                missing = {key: seq for key, seq in missing.items() if key not in arrived and key not in forgotten}
        return not missing

    def list_frozen_tables(self, first_us: Mapping[str, int]) -> list[str]:
        return list_frozen_readers(self._lake.snapshot(held=False, merged=False), first_us)

    def list_unreachable_tables(self) -> list[str]:
        snapshot = self._lake.snapshot(held=False)
        steps = {entry.name for entry in _list_steps(snapshot)} & {*snapshot.tables}
        unreachable = {table for table in steps if not _has_origin(snapshot, table)}
        finals = {entry.name for entry in snapshot.catalog if entry.kind == "final"} & {*snapshot.tables}
        return sorted(unreachable | finals)

    def delete(self, ranges: Mapping[RowRange, Counter[RowKey]]) -> None:
        commit_pending_rows(self._lake)
        snapshot = self._lake.snapshot(held=False)
        corrections = read_records(snapshot, (item.device for item in ranges))

        work: dict[str, list[RowPredicate]] = {}
        for table in sorted({item.table for item in ranges} & {*snapshot.tables}):
            selected = {item: kept for item, kept in ranges.items() if item.table == table}
            rows = _drop_kept_rows(_read_rows(snapshot, table, [*selected]), selected, corrections)
            if rows.num_rows:
                _add_conditions(work, snapshot, table, rows, _build_bounds([*selected]))
        _commit_deletion(self._lake, snapshot, work)


def delete_by_origin(lake: Commits, snapshot: InternalSnapshot, origins: Mapping[str, pa.Table]) -> None:
    """Delete committed rows of `readings` and `readings_text`, and what steps have made of them, in one transaction.

    For each table, `origins` has the columns device, epoch, seq and number, by which it is sorted, and time_us.
    """
    work: dict[str, list[RowPredicate]] = {}
    for table, rows in origins.items():
        where, parameters = _build_device_bounds(_get_device_range(rows))
        first_us, last_us = pc.min_max(rows["time_us"]).as_py().values()
        _add_conditions(work, snapshot, table, rows, (f"{where} AND {_match_times(first_us, last_us)}", parameters))
    _commit_deletion(lake, snapshot, work)


def _add_conditions(
    work: dict[str, list[RowPredicate]],
    snapshot: InternalSnapshot,
    table: str,
    rows: pa.Table,
    bounds: tuple[str, list[object]],
) -> None:
    """Add the conditions for sorted `rows` of a table, which are within `bounds`, and for steps' results of them."""
    runs = _encode_runs(rows)
    row = _DEAD_LETTER_ROW if table == DEAD_LETTERS else '"row"'
    work.setdefault(table, []).append(_match_runs(snapshot, table, bounds, row, runs))
    if table == DEAD_LETTERS:
        return  # No step has read a row that was rejected.

    devices = _build_device_bounds(_get_device_range(rows))
    for step in {entry.name for entry in _list_steps(snapshot)} & {*snapshot.tables}:
        if _has_origin(snapshot, step):
            work.setdefault(step, []).append(_match_runs(snapshot, step, devices, '"row"', runs))

    if DEAD_LETTERS in snapshot.tables and (failed := _find_failed_batches(snapshot, table, devices, rows)):
        # Replaying a batch at which a step has failed would bring its deleted rows back.
        letters = f"{devices[0]} AND job IS NOT NULL", devices[1]
        work.setdefault(DEAD_LETTERS, []).append(_match_runs(snapshot, DEAD_LETTERS, letters, "0", failed))


def _commit_deletion(lake: Commits, snapshot: InternalSnapshot, work: Mapping[str, list[RowPredicate]]) -> None:
    edits = {table: TableEdits(conditions) for table, conditions in work.items()}
    commit(lake, snapshot, edits, TIMEOUT_S, again=True)


def _list_steps(snapshot: InternalSnapshot) -> list[CatalogEntry]:
    """Return the tables that stateless steps of users' jobs compute from readings."""
    return [
        entry
        for entry in snapshot.catalog
        if entry.kind == "batch" and entry.name not in BUILTIN_TABLES and any(map(entry.reads_table, _STREAMS))
    ]


def _clip_to_expired(ranges: Sequence[RowRange], width_us: int, end_us: int) -> list[RowRange]:
    """Return the parts of `ranges` before `end_us`, each extended back to the start of its minute or hour."""
    expired = []
    for item in ranges:
        start_us = item.first // width_us * width_us
        if start_us < end_us:
            expired.append(item._replace(first=start_us, last=min(item.last, end_us - 1)))
    return expired


def _build_retention_error(expired: Sequence[RowRange]) -> StopError:
    first_us = min(item.first for item in expired)
    last_us = max(item.last for item in expired)
    start, end = (
        us_to_datetime(hour * HOUR_US).isoformat().replace("+00:00", "Z")
        for hour in (first_us // HOUR_US, last_us // HOUR_US + 1)
    )
    return StopError(
        f"readings of {expired[0].device} are older than the retention of the table {READINGS}, and their minutes and "
        "hours do not say which import they are from. First delete everything that the device has in that period: "
        f"edgewater devices delete-readings {expired[0].device} --from {start} --to {end}"
    )


def _has_origin(snapshot: InternalSnapshot, table: str) -> bool:
    types = {column.name: column.type for column in get_filterable_columns(snapshot.stored_columns(table))}
    return types.items() >= _ORIGIN_COLUMNS and types.get("row") in ("short", "integer", "long")


def _encode_ranges(ranges: Sequence[RowRange]) -> str:
    return json.dumps([{"g": item.tag, "d": item.device, "a": item.first, "b": item.last} for item in ranges])


def _get_device_range(sorted_rows: pa.Table) -> list[str]:
    return [sorted_rows["device"][0].as_py(), sorted_rows["device"][-1].as_py()]


def _build_device_bounds(devices: Sequence[str]) -> tuple[str, list[object]]:
    return "device BETWEEN ? AND ?", [min(devices), max(devices)]


def _match_times(first_us: int, last_us: int) -> str:
    return f"ts BETWEEN make_timestamptz({first_us}) AND make_timestamptz({last_us})"


def _build_bounds(ranges: Sequence[RowRange]) -> tuple[str, list[object]]:
    """Return a condition that covers the ranges of one table and by which files can be pruned, with its parameters."""
    where, parameters = _build_device_bounds([item.device for item in ranges])
    if ranges[0].table == DEAD_LETTERS:
        return f"{where} AND job IS NULL", parameters
    first_us = min(item.first for item in ranges)
    last_us = max(item.last for item in ranges)
    return f"{where} AND {_match_times(first_us, last_us)} AND function = '{IMPORTED}'", parameters


def _read_rows(snapshot: InternalSnapshot, table: str, ranges: Sequence[RowRange]) -> pa.Table:
    """Return the rows in `ranges` with their tags and origins, in the order in which they were sent."""
    if table == DEAD_LETTERS:
        pattern = re.escape(format_import_mark("TAG")).replace("TAG", "([0-9a-f]{16})") + "$"
        columns = (
            rf"regexp_extract(reason, '{pattern}', 1) AS tag, reason AS name, try(decode(payload)) AS value, "
            rf"try_cast(regexp_extract(topic, '\d+$') AS BIGINT) AS time, {_DEAD_LETTER_ROW} AS number"
        )
    else:
        columns = 'function_version AS tag, name, value, epoch_us(ts) AS time, "row" AS number'

    where, parameters = _build_bounds(ranges)
    sql = (
        f"FROM (SELECT device, epoch, seq, {columns} FROM {table} WHERE {where}) "  # noqa: S608 - constants
        f"SEMI JOIN ({_RANGES_SQL}) ON tag = g AND device = d AND time BETWEEN a AND b "
        "ORDER BY device, epoch, seq, number"
    )
    return snapshot.query(sql, [*parameters, _encode_ranges(ranges)]).arrow()


def _drop_kept_rows(
    rows: pa.Table, ranges: Mapping[RowRange, Counter[RowKey]], corrections: Mapping[str, Sequence[CorrectionRecord]]
) -> pa.Table:
    kept: dict[tuple[str, str], Counter[RowKey]] = {}
    for item, counts in ranges.items():
        if counts:
            # Ranges may overlap, and then they list the same rows.
            dict.update(kept.setdefault((item.tag, item.device), Counter()), counts)
    if not kept or not rows.num_rows:
        return rows

    # The importer knows a row as it was sent, even if `devices correct-readings` has changed it since.
    sent_keys: dict[tuple[str, str, RowKey], list[RowKey]] = {}
    for (tag, device), counts in kept.items():
        for key in counts if device in corrections else ():
            for corrected_key in list_corrected_keys(corrections[device], key):
                sent_keys.setdefault((tag, device, corrected_key), []).append(key)

    tags, devices, *columns = (rows[name].to_pylist() for name in ("tag", "device", "name", "time", "value"))
    is_deleted = []
    for tag, device, key in zip(tags, devices, build_row_keys(*columns), strict=True):
        remaining = kept.get((tag, device))
        for sent_key in (*sent_keys.get((tag, device, key), ()), key):
            if remaining and remaining[sent_key] > 0:
                remaining[sent_key] -= 1
                is_deleted.append(False)
                break
        else:
            is_deleted.append(True)
    return rows.filter(pa.array(is_deleted))


def _find_failed_batches(
    snapshot: InternalSnapshot, table: str, devices: tuple[str, list[object]], deleted: pa.Table
) -> str:
    """Return row 0 of each batch at which a step has failed and that loses all its rows, as runs, or else ""."""
    where, parameters = devices
    letters = f"FROM {DEAD_LETTERS} WHERE {where} AND job IS NOT NULL"
    if not snapshot.query(f"{letters} LIMIT 1", parameters).arrow().num_rows:
        return ""
    sql = (
        f"SELECT device, epoch, seq, count(*) FROM {table} SEMI JOIN ({letters}) USING (device, epoch, seq) "  # noqa: S608 - constants
        f"WHERE {where} GROUP BY ALL"
    )
    counts = Counter(zip(*(deleted[name].to_pylist() for name in ("device", "epoch", "seq")), strict=True))
    sizes = [tuple(batch.values()) for batch in snapshot.query(sql, [*parameters, *parameters]).dicts()]
    runs = [{"d": d, "e": e, "s": s, "a": 0, "b": 0} for d, e, s, size in sizes if counts[d, e, s] == size]
    return json.dumps(runs) if runs else ""


def _encode_runs(rows: pa.Table) -> str:
    """Return the origins of sorted rows as JSON for `_RUNS_SQL`, with one object for consecutive rows of a batch."""
    offsets = pa.array(range(rows.num_rows), pa.int64())
    numbers = rows["number"].cast(pa.int64())
    keys = ["device", "epoch", "seq", "run"]
    runs = rows.select(keys[:3]).append_column("run", pc.subtract(numbers, offsets)).append_column("n", numbers)
    grouped = runs.group_by(keys).aggregate([("n", "min"), ("n", "max")])
    return json.dumps(grouped.select([*keys[:3], "n_min", "n_max"]).rename_columns([*"desab"]).to_pylist())


def _match_runs(
    snapshot: InternalSnapshot, table: str, bounds: tuple[str, list[object]], row: str, runs: str
) -> RowPredicate:
    """Return a condition for the rows within `bounds` that `runs` lists. Its syntax tree has only the bounds."""
    where, parameters = bounds
    predicate = parse_predicate(table, where, parameters, get_filterable_columns(snapshot.stored_columns(table)))
    # The quoted names cannot be those of a step's columns.
    listed = f'({_RUNS_SQL}) AS listed("its device", "its epoch", "its seq", "its row")'
    match = f'"its device" = device AND "its epoch" = epoch AND "its seq" = seq AND "its row" = {row}'
    return replace(predicate, sql=f"{where} AND EXISTS (FROM {listed} WHERE {match})", parameters=(*parameters, runs))
