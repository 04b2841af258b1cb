"""Find the devices that put a time, a counter or an id into the names of their readings.

A device floods if it has FLOOD_NAMES_MIN names that were each used for less than a minute, and if they appeared at
_START_TIMES_MIN different times. A large device is no flood, because it repeats its names or sends them all at once.

Limits: a search reads the summaries and the small files, as the view `latest` does. It reads large files only for a
device that looks like a flood there. `FloodWatch` searches only while the lake has FLOOD_NAMES_MIN names, only after
their number has changed or while it warns, and for at most a twentieth of the time.
"""

import shlex
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from edgewater.errors import quote_value
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.settings.unmatched_names import WARNINGS_MAX
from edgewater.status.notices import Notice
from edgewater.text.name_patterns import FLOOD_AGE_MAX_US, FLOOD_NAMES_MIN, advise_narrowing, suggest_patterns
from lake.query.engine import QueryLimits
from lake.query.relations import Relation
from lake.tables.sql_quoting import quote_literal
from lake.transaction_log.regions import BEFORE_ALL

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

_LIFETIME_MAX_US = 60_000_000
_START_TIMES_MIN = 10
_RECHECK_INTERVAL_S = 600.0
_PAUSE_FACTOR = 20
_LIMITS = QueryLimits(None, 500_000_000, threads=1)


class NameFlood(NamedTuple):
    """The short-lived names of a device, and its other names."""

    device: str
    names: list[str]
    other_names: list[str]


def build_summary_relation(snapshot: InternalSnapshot, table: str) -> Relation:
    """Return `table` with a summary in place of each large file. It has every pair of device and name."""
    summaries = snapshot.summaries(table)
    files = sorted(summaries.get(file, file) for file in snapshot.files(table))  # See `list_table_roots()`.
    relation = snapshot.relation_with_files(table, files)
    columns = tuple(column for column in relation.columns if column.name in ("device", "name", "ts", "received_at"))
    return replace(relation, columns=columns, evolved=True)


def find_floods(snapshot: InternalSnapshot, since_us: int = BEFORE_ALL) -> list[NameFlood]:
    """Return the floods by device. Names that last arrived before `since_us` do not count towards the threshold."""
    tables = READINGS, READINGS_TEXT
    floods = _query_floods(snapshot, [build_summary_relation(snapshot, table) for table in tables], "true", since_us)
    if not floods or not any(map(snapshot.summaries, tables)):
        return floods

    # A summary has only a name's last row, which makes a name that occurs in one file look short-lived.
    suspects = f"device IN ({', '.join(quote_literal(flood.device) for flood in floods)})"
    return _query_floods(snapshot, [snapshot.relation(table) for table in tables], suspects, since_us)


def _query_floods(
    snapshot: InternalSnapshot, relations: Sequence[Relation], where: str, since_us: int
) -> list[NameFlood]:
    sql = f"""
        WITH names AS (
            SELECT device, name, min(ts) AS start, epoch_us(max(coalesce(received_at, ts))) >= ? AS is_recent,
                epoch_us(max(ts))::HUGEINT - epoch_us(min(ts)) < {_LIFETIME_MAX_US} AS is_short_lived
            FROM (
                SELECT device, name, ts, received_at FROM {READINGS}
                UNION ALL SELECT device, name, ts, received_at FROM {READINGS_TEXT}
            )
            WHERE device IS NOT NULL AND name IS NOT NULL AND {where} GROUP BY device, name
        ), flooding AS (
            SELECT device FROM names WHERE is_short_lived AND is_recent GROUP BY device
            HAVING count(*) >= {FLOOD_NAMES_MIN} AND count(DISTINCT start) >= {_START_TIMES_MIN}
        )
        SELECT device, list(name) FILTER (is_short_lived) AS names,
            list(name) FILTER (is_short_lived IS NOT TRUE) AS other_names
        FROM names SEMI JOIN flooding USING (device) GROUP BY device ORDER BY count(*) DESC, device
    """  # noqa: S608 - constants and quoted names
    rows = snapshot.query_with(relations, sql, [], _LIMITS, [since_us]).dicts()
    return [NameFlood(row["device"], sorted(row["names"]), row["other_names"] or []) for row in rows]


class FloodWatch:
    """Keeps a warning for each of the first WARNINGS_MAX flooding devices in `notices`."""

    def __init__(self) -> None:
        self.notices: list[Notice] = []
        self._checked_state: object = None
        self._name_count = 0
        self._paused_until_s = 0.0
        self._recheck_at_s = 0.0

    def check(self, snapshot: InternalSnapshot, now_us: int) -> None:
        """Search again if that is due. Call it also while the lake does not change, so that old warnings end."""
        started_s = time.monotonic()
        state = snapshot.transaction, snapshot.uncommitted_file_names
        is_recheck_due = bool(self.notices) and started_s >= self._recheck_at_s
        if started_s < self._paused_until_s or (state == self._checked_state and not is_recheck_due):
            return

        name_count = len(snapshot.distinct_values(READINGS)) + len(snapshot.distinct_values(READINGS_TEXT))
        if name_count != self._name_count or is_recheck_due:
            self._search(snapshot, name_count, now_us)
        self._checked_state = state

    def _search(self, snapshot: InternalSnapshot, name_count: int, now_us: int) -> None:
        started_s = time.monotonic()
        try:
            floods = find_floods(snapshot, now_us - FLOOD_AGE_MAX_US) if name_count >= FLOOD_NAMES_MIN else []
        finally:
            self._paused_until_s = started_s + _PAUSE_FACTOR * (time.monotonic() - started_s)
        self.notices = [
            {"level": "warning", "kind": "reading names of device", "name": flood.device, "text": describe_flood(flood)}
            for flood in floods[:WARNINGS_MAX]
        ]
        self._name_count = name_count
        self._recheck_at_s = started_s + _RECHECK_INTERVAL_S


def describe_flood(flood: NameFlood) -> str:
    """Return a text that names the device, and ends with the command that deletes the flood."""
    patterns, also_matched = suggest_patterns(flood.names, flood.other_names)
    options = " ".join(f"--name={shlex.quote(pattern)}" for pattern in patterns)
    text = (
        f"device {flood.device} has sent {len(flood.names):,} reading names that were each used for under a minute, "
        f"such as {quote_value(flood.names[len(flood.names) // 2])}, and they slow down queries. Keep times and ids "
        f"out of its names, and run: edgewater devices delete-readings {shlex.quote(flood.device)} {options}"
    )
    return advise_narrowing(text, also_matched)
