"""Find the positions of devices. A *fix* is a latitude and a longitude that a device has reported for the same time.

Guarantees: coordinates are never averaged. Impossible ones are skipped, and so is 0/0, which stands for no fix.

Limits: the two readings may be up to PAIR_US apart. If the latest readings are no fix, one is looked for in the
LOOKBACK_S before them. A track's fixes are all in memory, so the caller must limit their count.
"""

# ruff: noqa: S608 - the SQL is put together from constants

import math
import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import pyarrow as pa

from edgewater.protocol.streams import READINGS
from edgewater.protocol.time_units import us_to_datetime
from lake.query.engine import QueryLimits, run_internal_query
from lake.query.raw_rows import raw_rows_source
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.views.latest_rows import read_latest_rows

PAIR_US = 500_000
"""Two topics of one fix arrive some milliseconds apart, while most receivers have a second between two fixes."""
LOOKBACK_S = 30 * 86_400
SLICE_FIXES = 200_000
_SEARCH_US = 600_000_000
# Without the points, "3,4" could be a row and a shelf, and "48,137" one number.
_POSITION = re.compile(r"\s*([-+]?[0-9]{1,2}\.[0-9]+)\s*,\s*([-+]?[0-9]{1,3}\.[0-9]+)\s*")

_FIXES_SQL = f"""
    FROM (
        WITH messages AS MATERIALIZED (
            SELECT device, epoch_us(ts) AS at_us, seq,
                arg_max(value, "row") FILTER (name = $latitude) AS latitude,
                arg_max(value, "row") FILTER (name = $longitude) AS longitude
            FROM ({{rows}}) GROUP BY device, at_us, seq
        ),
        halves AS (
            SELECT device, at_us, latitude,
                lag(longitude) OVER by_time AS before, at_us - lag(at_us) OVER by_time AS before_us,
                lead(longitude) OVER by_time AS after, lead(at_us) OVER by_time - at_us AS after_us
            FROM messages WHERE latitude IS NULL OR longitude IS NULL
            WINDOW by_time AS (PARTITION BY device ORDER BY at_us, seq)
        )
        SELECT device, at_us, latitude, longitude FROM messages
        UNION ALL
        SELECT device, at_us, latitude, CASE
            WHEN after IS NOT NULL AND after_us <= {PAIR_US} AND (before IS NULL OR after_us <= before_us) THEN after
            WHEN before_us <= {PAIR_US} THEN before END
        FROM halves
    )
    WHERE abs(latitude) <= 90 AND abs(longitude) <= 180 AND (latitude <> 0 OR longitude <> 0)"""
"""Pairs the readings of one message and time. A latitude that came alone gets the nearest longitude that did too."""


class Position(NamedTuple):
    """A place in degrees, and the Unix time of its fix. One from the registry has no time."""

    latitude: float
    longitude: float
    at: float | None = None


class ReadingCount(NamedTuple):
    """The number of a device's latitudes, and the time range that just includes them."""

    total: int
    start_us: int
    end_us: int


def parse_position(text: str) -> Position | None:
    """Return the place that the registry's `position` names, or None if that is any other text."""
    match = _POSITION.fullmatch(text)
    if match is None:
        return None
    position = Position(float(match[1]), float(match[2]))
    return position if _is_possible(position) else None


def _is_possible(position: Position) -> bool:
    latitude, longitude, _ = position
    return abs(latitude) <= 90 and abs(longitude) <= 180 and (latitude, longitude) != (0, 0)


class PositionReader:
    """Queries the fixes in the readings `latitude` and `longitude`. All queries together must end within `limits`."""

    def __init__(self, snapshot: InternalSnapshot, latitude: str, longitude: str, limits: QueryLimits) -> None:
        self._snapshot = snapshot
        self._latitude = latitude
        self._longitude = longitude
        self._limits = limits

    def query_latest(self, devices: Sequence[str]) -> dict[str, Position]:
        """Return the latest fix of each device that has one."""
        numbers = read_latest_rows(self._snapshot, devices, [self._latitude, self._longitude], self._limits).numbers
        positions = {}
        lost_us = {}
        for device in devices:
            latitude, longitude = numbers.get((device, self._latitude)), numbers.get((device, self._longitude))
            if latitude is None or longitude is None or latitude.ts is None or longitude.ts is None:
                continue
            if (at_s := latitude.seen_at_s) is None:
                continue

            position = Position(latitude.value, longitude.value, at_s)
            if abs(latitude.ts - longitude.ts) <= PAIR_US and _is_possible(position):
                positions[device] = position
            else:
                lost_us[device] = int(at_s * 1e6)
        return positions | self._query_before(lost_us)

    def _query_before(self, lost_us: Mapping[str, int]) -> dict[str, Position]:
        """Return each device's last fix before a time."""
        # This finds the last time at which both readings were plausible, without keeping a month's rows in memory.
        is_plausible = "value <> 0 AND abs(value) <= if(name = $latitude, 90, 180)"
        last_of_each = (
            f"SELECT device, max(epoch_us(ts)) AS at_us FROM ({{rows}}) WHERE {is_plausible} GROUP BY device, name"
        )
        sql = f"SELECT device, min(at_us) AS at_us FROM ({last_of_each}) GROUP BY device"
        ends = self._query(sql, {device: (at - LOOKBACK_S * 1_000_000, at + PAIR_US) for device, at in lost_us.items()})
        spans = {row["device"]: (row["at_us"] - _SEARCH_US, row["at_us"] + PAIR_US + 1) for row in ends.to_pylist()}

        sql = f"SELECT device, max((at_us, latitude, longitude)) AS fix {_FIXES_SQL} GROUP BY device"
        sql = f'SELECT device, fix[2] AS latitude, fix[3] AS longitude, fix[1] / 1e6 AS "at" FROM ({sql})'
        return {row.pop("device"): Position(**row) for row in self._query(sql, spans).to_pylist()}

    def count_readings(self, devices: Sequence[str], span_s: tuple[int, int]) -> dict[str, ReadingCount]:
        """Count the latitudes in a time range, for each device that has any."""
        sql = """SELECT device, count(*) AS total, min(epoch_us(ts)) AS start_us, max(epoch_us(ts)) + 1 AS end_us
            FROM ({rows}) WHERE name = $latitude GROUP BY device"""
        rows = self._query(sql, dict.fromkeys(devices, (span_s[0] * 1_000_000, span_s[1] * 1_000_000)))
        return {row.pop("device"): ReadingCount(**row) for row in rows.to_pylist()}

    def query_fixes(self, device: str, count: ReadingCount) -> pa.Table:
        """Return `at_us`, `latitude` and `longitude` of the fixes that have been counted, in the order of time."""
        # Pairing takes far more memory than its result, so a long track is read in slices.
        slice_us = math.ceil((count.end_us - count.start_us) / math.ceil(count.total / SLICE_FIXES))
        slices = []
        for start_us in range(count.start_us, count.end_us, slice_us):
            end_us = min(start_us + slice_us, count.end_us)
            sql = f"SELECT at_us, latitude, longitude {_FIXES_SQL} AND at_us >= $slice_start AND at_us < $slice_end"
            span_us = start_us - PAIR_US, end_us + PAIR_US
            slices.append(self._query(sql, {device: span_us}, slice_start=start_us, slice_end=end_us).sort_by("at_us"))
        return pa.concat_tables(slices)

    def _query(self, sql: str, spans_us: Mapping[str, tuple[int, int]], **more: int) -> pa.Table:
        """Run `sql`, whose `{rows}` are both readings of each device in its own time range."""
        if not spans_us or READINGS not in self._snapshot.tables:
            return pa.table({})

        starts_us, ends_us = zip(*spans_us.values(), strict=True)
        start, end = us_to_datetime(min(starts_us)), us_to_datetime(max(ends_us))
        devices = list(spans_us)
        between_devices = [("device", ">=", min(devices)), ("device", "<", max(devices) + "\0")]
        relation = self._snapshot.relation(READINGS, [*between_devices, ("ts", ">=", start), ("ts", "<", end)])

        spans = "(SELECT unnest($devices) AS device, unnest($starts) AS start_us, unnest($ends) AS end_us)"
        rows = f"""SELECT device, ts, name, value, coalesce(seq, 0) AS seq, coalesce("row", 0) AS "row"
            FROM {raw_rows_source(relation)} JOIN {spans} USING (device)
            WHERE name IN ($latitude, $longitude) AND ts >= $start AND ts < $end AND unset_clock IS NULL
            AND epoch_us(ts) >= start_us AND epoch_us(ts) < end_us"""
        parameters = {"latitude": self._latitude, "longitude": self._longitude, "start": start, "end": end}
        lists = {"devices": devices, "starts": list(starts_us), "ends": list(ends_us)}
        return run_internal_query(
            relation, sql.format(rows=rows), {**parameters, **lists, **more}, self._limits
        ).arrow()
