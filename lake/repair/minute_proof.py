"""Use the stored minutes, which follow every deletion and correction, to decide whether readings were in a lost file.

Limits: a minute knows its values, and the times of its first and last reading. If a lost reading was corrected in
another column only, the minute agrees with the reading as it was before.
"""

from edgewater.protocol.streams import READINGS, UNSET_CLOCK
from lake.repair.row_sets import RowSet, RowWorkspace
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.minute_view import MINUTES

_MINUTE = "date_trunc('minute', ts)"
_COUNTED = f"value IS NOT NULL AND {UNSET_CLOCK} IS NULL"
_COLUMNS = f"device, name, ts, value, {UNSET_CLOCK}"


class MinuteProof:
    """Compares readings with the minutes in `snapshot`, which lacks the lost files.

    The conditions `readings_where` and `minutes_where` select the same whole minutes from the two tables.
    """

    def __init__(
        self, snapshot: InternalSnapshot, workspace: RowWorkspace, readings_where: str, minutes_where: str
    ) -> None:
        self._workspace = workspace
        self._tables = {table: snapshot.relation(table) for table in (READINGS, MINUTES)}
        self._readings_where = readings_where
        self._minutes_where = minutes_where

    def select_confirmed(self, candidates: RowSet, recovered: RowSet) -> RowSet:
        """Return the candidates that are exactly what their minute lacks."""
        return self._join_agreeing_minutes("SEMI", candidates, recovered + candidates)

    def drop_refuted(self, candidates: RowSet, recovered: RowSet) -> RowSet:
        """Return the candidates without those whose minute lacks nothing. These were deleted."""
        return self._join_agreeing_minutes("ANTI", candidates, recovered)

    def _join_agreeing_minutes(self, join: str, candidates: RowSet, added: RowSet) -> RowSet:
        if not candidates.row_count:
            return candidates

        # The tolerances allow for rounding, which depends on the order of the values.
        sql = f"""
            WITH numbers AS (
                SELECT *, CASE WHEN NOT isnan(value) THEN value END AS number
                FROM (SELECT {_COLUMNS} FROM {READINGS} UNION ALL SELECT {_COLUMNS} FROM added)
                WHERE {_COUNTED} AND ({self._readings_where})
            ), computed AS (
                SELECT device, name, {_MINUTE} AS minute, count(number) AS count, count(*) - count(number) AS nan_count,
                    min(number) AS min, max(number) AS max, min(ts) AS first_ts, max(ts) AS last_ts,
                    sum(number) AS sum, sum(number * number) AS squares, sum(abs(number)) AS magnitude
                FROM numbers GROUP BY ALL
            ), agreeing AS (
                SELECT device, name, minute
                FROM computed AS c JOIN (FROM {MINUTES} WHERE {self._minutes_where}) AS s USING (device, name, minute)
                WHERE (c.count, c.nan_count, c.min, c.max, c.first_ts, c.last_ts)
                    IS NOT DISTINCT FROM (s.count, s.nan_count, s.min, s.max, s.first_ts, s.last_ts)
                AND (c.count = 0 OR (
                    isfinite(c.squares)
                    AND abs(c.sum - s.sum) <= 1e-15 * c.count * c.magnitude
                    AND abs(c.squares - s.m2 - s.sum * s.mean) <= 1e-14 * c.count * c.squares
                ))
            )
            SELECT r.* FROM candidates AS r {join} JOIN agreeing AS a
            ON r.device = a.device AND r.name = a.name AND CASE WHEN {_COUNTED} THEN {_MINUTE} END = a.minute"""  # noqa: S608 - quoted
        return self._workspace.select(sql, candidates=candidates, added=added, **self._tables)
