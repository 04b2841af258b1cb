"""Choose the columns of `wide` when the lake has more readings' names than the view can have.

The view then has every column that the query names, and the columns of as many devices as fit: first of the devices
that the query names, then of those with the fewest names. It keeps all rows, and a last column counts the values of
each row that have no column. So a device with thousands of names does not affect the queries of other devices.

Such a selection is for people, who see the count. A job that does not name its columns gets all of them or an error,
and so does a query that chooses columns by a pattern. If a device floods the lake with names (see `views/floods.py`),
the error has the command that cleans up.

Limits: a complete view has at most `COMPLETE_COLUMNS_MAX` columns.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from lake.query.engine import QueryLimits
from lake.snapshots.wide_view import NAMES_MAX, WideColumn, count_column, is_named
from lake.views.floods import build_summary_relation, describe_flood, find_floods
from lake.views.wide_usage import needs_all_columns

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

COMPLETE_COLUMNS_MAX = 2000
"""A step over that many columns still fits into the default `refresh_memory_bytes_max`."""
_COLUMN_PATTERN = re.compile(r"\bcolumns\s*\(|\*\s*(not\s+)?(i?like|glob|similar)\b")


def select_wide_columns(
    snapshot: InternalSnapshot, columns: Sequence[WideColumn], sql: str, job_queries: Mapping[str, str]
) -> list[WideColumn]:
    """Return those of `columns` that the view has for the text `sql`, followed by the count if any is left out.

    `job_queries` has the queries in `sql` that belong to jobs, by the name of their table, step or view. Raise
    RejectError if all columns are needed, and they are too many.
    """
    if len(columns) <= NAMES_MAX:
        return [*columns]

    text = sql.lower()
    for reader, query in job_queries.items():
        if needs_all_columns(reader, query):
            return _select_all(snapshot, columns, text, reader)
    if _COLUMN_PATTERN.search(text):
        return _select_all(snapshot, columns, text, "the query")
    return _select_by_device(snapshot, columns, text)


def _select_all(snapshot: InternalSnapshot, columns: Sequence[WideColumn], text: str, reader: str) -> list[WideColumn]:
    if len(columns) <= COMPLETE_COLUMNS_MAX:
        return [*columns]

    names = _list_names_by_device(snapshot)
    stored_names = set[str]().union(*names.values())
    # A job keeps the pinned columns of a flood that has been deleted, but they must not stop it.
    needed = [column for column in columns if column.reading in stored_names or is_named(column, text)]
    if len(needed) <= COMPLETE_COLUMNS_MAX:
        return needed

    message = f"{reader} needs all {len(needed):,} columns of wide, and the limit is {COMPLETE_COLUMNS_MAX:,}"
    if floods := find_floods(snapshot):
        raise RejectError(f"{message}; {describe_flood(floods[0])}")
    if names:
        device = max(sorted(names), key=lambda device: len(names[device]))
        message += f" (the device {quote_value(device)} has {len(names[device]):,} names)"
    raise RejectError(
        f"{message}; select the columns by name, for a step in a view such as "  # noqa: S608 - advice
        'job.sql("heat", "SELECT device, ts, temperature FROM wide"), or use the table readings'
    )


def _select_by_device(snapshot: InternalSnapshot, columns: Sequence[WideColumn], text: str) -> list[WideColumn]:
    # A reading that has both numbers and texts takes two columns.
    sizes = Counter(column.reading for column in columns)
    selected_names = {column.reading for column in columns if is_named(column, text)}
    room = NAMES_MAX - sum(sizes[name] for name in selected_names)
    names = _list_names_by_device(snapshot)

    def rank_device(device: str) -> tuple[bool, int, str]:
        is_in_query = f"'{device.lower()}'" in text
        return not is_in_query, len(names[device]), device

    for device in sorted(names, key=rank_device):
        needed = sum(sizes[name] for name in names[device] - selected_names)
        if needed <= room:
            selected_names |= names[device]
            room -= needed
    return [*(column for column in columns if column.reading in selected_names), count_column(columns)]


def _list_names_by_device(snapshot: InternalSnapshot) -> dict[str, set[str]]:
    """Return the names of each device's readings. Large files are not read, since their summaries have all pairs."""
    names: dict[str, set[str]] = defaultdict(set)
    for table in (READINGS, READINGS_TEXT):
        relation = replace(build_summary_relation(snapshot, table), name="pairs")
        sql = "SELECT coalesce(device, '') AS device, list(DISTINCT name) AS names FROM pairs GROUP BY device"
        for row in snapshot.query_with([relation], sql, [], QueryLimits()).dicts():
            names[row["device"]].update(row["names"])
    return names
