"""Delete the rows that later writes of their InfluxDB points have superseded. See `mappings/superseded_list.py`.

The rows of all devices are deleted in one transaction, by their origins, like those of a replaced import.

Guarantees: an entry deletes one row of its mapping, and only if a later row with the new value is committed. So a pass
can be repeated after a crash. A number and a text that the log received within a second count as later than each other.

Limits: a step that is more than JOBS_WAIT_S behind keeps its results of the deleted rows.
"""

import json
from collections import defaultdict, deque
from collections.abc import Collection, Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa

from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.protocol.time_units import us_to_datetime
from edgewater.text.plurals import count_of
from lake.devices.import_deletion import JOBS_WAIT_S, delete_by_origin
from lake.user_transactions.commit import commit_pending_rows
from stream_jobs.ingest.mappings.superseded_list import (
    PASS_INTERVAL_S,
    ListedEntry,
    SupersededList,
    ValueKey,
    digest_text,
)

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.snapshots.internal_snapshot import InternalSnapshot

_POINTS_SQL = """SELECT unnest(from_json(?,
    '[{"f": "VARCHAR", "d": "VARCHAR", "n": "VARCHAR", "t": "BIGINT"}]'), recursive := true)"""
_POLL_S = PASS_INTERVAL_S / 6
_FLUSH_US_MAX = 1_000_000
_BLOCKING_PASSES_MAX = 10
"""After this many, an entry's rows were probably lost or deleted, and the point's later entries go ahead."""

_Point = tuple[str, str, str, int]
"""The function, the device, the name and the time."""


class _Row(NamedTuple):
    device: str
    epoch: int
    seq: int
    number: int
    time_us: int
    received_us: int
    table: str

    def precedes(self, other: _Row) -> bool:
        if self.table != other.table:  # The numbers and the texts of one flush are sent in any order.
            return self.received_us <= other.received_us + _FLUSH_US_MAX
        return (self.epoch, self.seq, self.number) < (other.epoch, other.seq, other.number)


class _Plan(NamedTuple):
    rows: list[_Row]
    finished_ids: list[int]


class SupersededRowDeleter:
    """A part of one worker's maintenance. Any worker that shares the run directory may make a pass."""

    def __init__(self, lake: Commits, run_dir: Path) -> None:
        self._lake = lake
        self._run_dir = run_dir
        self._poll_at_s = 0.0

    def step(self) -> str | None:
        """Make a pass if one is due, and describe what it has deleted."""
        clock = self._lake.clock
        if clock.monotonic_s() < self._poll_at_s:
            return None
        self._poll_at_s = clock.monotonic_s() + _POLL_S

        with closing(SupersededList(self._run_dir)) as superseded:
            entries = superseded.start_pass(clock.time_us())
            if not entries:
                return None
            plan = self._delete(entries, clock.time_us() - int(JOBS_WAIT_S * 1e6))
            superseded.remove(plan.finished_ids)
        return f"deleted {count_of(len(plan.rows), 'superseded row')} of InfluxDB points" if plan.rows else None

    def _delete(self, entries: Sequence[ListedEntry], received_by_us: int) -> _Plan:
        plan = _plan_deletion(self._lake.snapshot(merged=False), entries, received_by_us)
        if not plan.rows:
            return plan

        commit_pending_rows(self._lake)  # Only committed rows can be deleted, and only they are certain to stay.
        snapshot = self._lake.snapshot(held=False)
        plan = _plan_deletion(snapshot, entries, received_by_us)

        origins = {}
        for table in (READINGS, READINGS_TEXT):
            if rows := sorted(row for row in plan.rows if row.table == table):
                origins[table] = pa.table(dict(zip(_Row._fields, zip(*rows, strict=True), strict=True)))
        if origins:
            delete_by_origin(self._lake, snapshot, origins)
        return plan


def _plan_deletion(snapshot: InternalSnapshot, entries: Sequence[ListedEntry], received_by_us: int) -> _Plan:
    """Apply the entries, in order, to the rows that the log has received by a time.

    An entry without an old row stays until it expires, because that row may be in another batch of the same flush.
    """
    stored = _read_rows(snapshot, {entry.change[:4] for entry in entries}, received_by_us)
    plan = _Plan([], [])
    waiting_points = set[_Point]()
    for entry_id, earlier_passes, change in entries:
        point = change[:4]
        if point in waiting_points:
            continue

        old_rows, new_rows = stored.get((point, change.old)), stored.get((point, change.new))
        if old_rows and new_rows and old_rows[0].precedes(new_rows[-1]):
            plan.rows.append(old_rows.popleft())
            plan.finished_ids.append(entry_id)
        elif earlier_passes < _BLOCKING_PASSES_MAX:
            # One table may be ahead of the other, and a later entry could delete the successor that this one needs.
            waiting_points.add(point)
    return plan


def _read_rows(
    snapshot: InternalSnapshot, points: Collection[_Point], received_by_us: int
) -> dict[tuple[_Point, ValueKey], deque[_Row]]:
    """Return the rows of each value of these points, oldest first."""
    listed = json.dumps([dict(zip("fdnt", point, strict=True)) for point in points])
    _, devices, _, times_us = zip(*points, strict=True)

    rows: dict[tuple[_Point, ValueKey], deque[_Row]] = defaultdict(deque)
    for table in {READINGS, READINGS_TEXT}.intersection(snapshot.tables):
        sql = f"""SELECT function, device, name, epoch_us(ts) AS time_us, value, epoch, seq, "row",
                epoch_us(received_at) AS received_us
            FROM {table} SEMI JOIN ({_POINTS_SQL}) ON function = f AND device = d AND name = n AND epoch_us(ts) = t
            WHERE device BETWEEN ? AND ? AND ts BETWEEN ? AND ? AND epoch_us(received_at) <= ?
            ORDER BY epoch, seq, "row" """  # noqa: S608 - constants
        bounds = [min(devices), max(devices), us_to_datetime(min(times_us)), us_to_datetime(max(times_us))]
        result = snapshot.query(sql, [listed, *bounds, received_by_us]).arrow()

        for function, device, name, time_us, value, epoch, seq, number, received_us in zip(
            *result.to_pydict().values(), strict=True
        ):
            key = digest_text(value) if isinstance(value, str) else value
            row = _Row(device, epoch, seq, number, time_us, received_us, table)
            rows[(function, device, name, time_us), key].append(row)
    return rows
