"""The view `latest`: one row for each device and reading name, with its most recent value.

    device, name, ts, value, text, received_at, unset_clock

Rows are ordered as for `last` in `readings_1m`: by (ts, epoch, seq, row), where a missing epoch, seq or row is the
highest. Null values are ignored, and a row with an unset clock counts only if the reading has no other. The row has a
`value` or a `text`, whichever is more recent, and both if they have the same time.

The latest row of a table is the latest row of one of its files. So a file's summary (see `file_summaries.py`) is read
in place of the file, and the answer is exact for any snapshot.

Limits: the cost is one row for each reading in each summary, and two passes over the files that have none.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from edgewater.protocol.streams import READINGS, READINGS_TEXT
from lake.query.relations import Relation
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.records import Column

if TYPE_CHECKING:
    from lake.snapshot import Snapshot

__all__ = [
    "LATEST",
    "LATEST_SQL",
    "build_latest_relations",
    "build_latest_rows",
    "build_summary_sql",
    "has_latest_view",
]

LATEST = "latest"

_COLUMNS = (
    Column("device", "string"),
    Column("name", "string"),
    Column("ts", "timestamp"),
    Column("value", "double"),
    Column("text", "string"),
    Column("received_at", "timestamp"),
    Column("unset_clock", "string"),
)
_ROW_COLUMNS = ("ts", "value", "epoch", "seq", "row", "received_at", "unset_clock")
"""The columns of a summary besides `device` and `name`."""
_ROW_LIST = ", ".join(map(quote_identifier, ("device", "name", *_ROW_COLUMNS)))
_BY_TIME = "unset_clock IS NULL DESC, ts DESC NULLS LAST"
_LATEST_FIRST = (
    f"value IS NOT NULL DESC, {_BY_TIME}, "
    'epoch DESC NULLS FIRST, seq DESC NULLS FIRST, "row" DESC NULLS FIRST, value DESC, received_at DESC, unset_clock'
)
"""The last keys only make the choice among duplicates independent of the files that they are in."""


def has_latest_view(snapshot: Snapshot) -> bool:
    """Return False if a table or a job has taken the view's name."""
    is_taken = LATEST in snapshot.tables or LATEST in snapshot.saved_queries
    return not is_taken and all(entry.name != LATEST for entry in snapshot.catalog)


def build_latest_relations(snapshot: Snapshot) -> list[Relation]:
    """Return the view, after the relations that it reads."""
    numbers, numbers_sql = build_latest_rows(snapshot, READINGS)
    texts, texts_sql = build_latest_rows(snapshot, READINGS_TEXT)
    return [*numbers, *texts, Relation(LATEST, _COLUMNS, None, select=_combine(numbers_sql, texts_sql))]


def build_latest_rows(snapshot: Snapshot, table: str, files: Sequence[str] | None = None) -> tuple[list[Relation], str]:
    """Return relations, and a SELECT on them of the latest row of each reading in `table`. Its value may be null.

    The uncommitted rows are included, and all files unless `files` names some.
    """
    files = snapshot.files(table) if files is None else files
    summaries = snapshot.summaries(table)
    whole = snapshot.relation_with_files(table, [file for file in files if file not in summaries])
    whole = replace(whole, name=f"{table} without summary")
    columns = tuple(column for column in whole.columns if column.name in ("device", "name", *_ROW_COLUMNS))
    summary_files = [summaries[file] for file in files if file in summaries]
    summarized = Relation(f"{table} summaries", columns, summary_files, filesystem=whole.filesystem)
    relations, rows = [summarized], f"SELECT {_ROW_LIST} FROM {quote_identifier(summarized.name)}"  # noqa: S608 - quoted
    if whole.files or whole.rows is not None:
        relations.append(whole)
        rows += f" UNION ALL {_select_candidates(whole.name)}"
    return relations, _select_latest(f"({rows})")


def build_summary_sql(table: str) -> str:
    """Return a SELECT of the latest row of each device and name in `table`, even if that has no value."""
    return f"{_select_latest(f'({_select_candidates(table)})')} ORDER BY device, name"


def _select_candidates(table: str) -> str:
    """Return a SELECT of few rows that include the latest ones. Comparing only times is much faster than ordering."""
    source = quote_identifier(table)
    times = f"SELECT max(ts) FROM {source} GROUP BY device, name, value IS NULL, unset_clock IS NULL"  # noqa: S608 - quoted
    rows = f"SELECT {_ROW_LIST} FROM {source}"  # noqa: S608 - quoted
    return f"{rows} WHERE ts IN ({times}) UNION ALL {rows} WHERE ts IS NULL"


def _select_latest(source: str) -> str:
    names = [*map(quote_identifier, _ROW_COLUMNS)]
    newest = f"first(struct_pack({', '.join(names)}) ORDER BY {_LATEST_FIRST})"
    groups = f"SELECT device, name, {newest} AS newest FROM {source} GROUP BY device, name"  # noqa: S608 - constants
    return f"SELECT device, name, {', '.join(f'newest.{name} AS {name}' for name in names)} FROM ({groups})"  # noqa: S608


def _combine(numbers: str, texts: str) -> str:
    """Return the view's SELECT, from those of the latest numbers and the latest texts."""
    shared = "device, name, ts, received_at, unset_clock"
    return f"""
        SELECT device, name, max(ts) AS ts, max(value) AS value, max(text) AS text,
            max(received_at) AS received_at, max(unset_clock) AS unset_clock
        FROM (
            FROM (
                SELECT {shared}, value, NULL::VARCHAR AS text FROM ({numbers}) WHERE value IS NOT NULL
                UNION ALL SELECT {shared}, NULL, value FROM ({texts}) WHERE value IS NOT NULL
            ) QUALIFY rank() OVER (PARTITION BY device, name ORDER BY {_BY_TIME}) = 1
        ) GROUP BY device, name
    """  # noqa: S608 - constants


LATEST_SQL = _combine(_select_latest(READINGS), _select_latest(READINGS_TEXT))
"""The view's definition without summaries, for the plans of derived tables."""
