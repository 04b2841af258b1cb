"""The view `latest`: one row for each device and reading name, with its most recent value.

    device, name, ts, value, text, received_at, unset_clock

Rows are ordered as for `last` in `readings_1m`: by (ts, epoch, seq, row), where a missing epoch, seq or row is the
highest. Null values are ignored, and a row with an unset clock counts only if the reading has no other. The row has a
`value` or a `text`, whichever is more recent, and both if they have the same time. If a reading has numbers and
its latest text is empty, that only means a missing number, and the row has the latest number.

A reading has up to two *candidates*: of its rows that are ahead (see `future_rows.py`) the last to arrive, and the
newest of the others. The first wins only if it arrived strictly later. A row without `received_at` counts as having
arrived at its `ts`.

The candidates of a table are among those of its files. So a file's summary (see `file_summaries.py`) is read in place
of the file, and the answer is exact for any snapshot. `latest_rows.py` applies the same rules without SQL.

Limits: the cost is one row for each reading in each summary, and two passes over the files that have none.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from edgewater.protocol.streams import READINGS, READINGS_TEXT
from lake.query.relations import Relation
from lake.tables.future_rows import IS_AHEAD_SQL, SEEN_AT_SQL
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.transaction_log.records import Column
from lake.views.file_summaries import list_complete_summaries

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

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
WINNER_FIRST = f"unset_clock IS NULL DESC, coalesce(received_at, ts) DESC NULLS LAST, {IS_AHEAD_SQL}"
"""Orders the two candidates of a reading."""
_BY_TIME = f"unset_clock IS NULL DESC, {SEEN_AT_SQL} DESC NULLS LAST, ts DESC"
_LATEST_FIRST = (
    f"value IS NOT NULL DESC, {_BY_TIME}, "
    'epoch DESC NULLS FIRST, seq DESC NULLS FIRST, "row" DESC NULLS FIRST, value DESC, received_at DESC, unset_clock'
)
"""The last keys only make the choice among duplicates independent of the files that they are in."""


def has_builtin_view(snapshot: InternalSnapshot, name: str) -> bool:
    """Return False if a table or a job has taken the name of a built-in view."""
    is_taken = name in snapshot.tables or name in snapshot.saved_queries
    return not is_taken and all(entry.name != name for entry in snapshot.catalog)


def build_latest_relations(snapshot: InternalSnapshot, skipped: Collection[str] = ()) -> list[Relation]:
    """Return the view, after the relations that it reads. It leaves out the data files `skipped`."""
    relations: list[Relation] = []
    selects = []
    for table in (READINGS, READINGS_TEXT):
        files = [file for file in snapshot.files(table) if file not in skipped]
        inputs, select = build_candidates(snapshot, table, files)
        relations += inputs
        selects.append(select)
    return [*relations, Relation(LATEST, _COLUMNS, None, select=_combine(*selects))]


def build_candidates(
    snapshot: InternalSnapshot, table: str, files: Sequence[str], devices: Collection[str] = ()
) -> tuple[list[Relation], str]:
    """Return relations, and a SELECT on them of the candidates in `files` and in the uncommitted rows of `table`.

    A candidate's value may be null. If there are `devices`, only their rows are read.
    """
    where = f"device IN ({', '.join(map(quote_literal, devices))})" if devices else "true"
    summaries = list_complete_summaries(snapshot, table)
    unsummarized = snapshot.relation_with_files(table, [file for file in files if file not in summaries])
    unsummarized = replace(unsummarized, name=f"{table} without summary")

    columns = tuple(column for column in unsummarized.columns if column.name in ("device", "name", *_ROW_COLUMNS))
    summary_files = [summaries[file] for file in files if file in summaries]
    summarized = Relation(f"{table} summaries", columns, summary_files, filesystem=unsummarized.filesystem)

    relations = [summarized]
    rows = f"SELECT {_ROW_LIST} FROM {quote_identifier(summarized.name)} WHERE {where}"  # noqa: S608 - quoted
    if len(summary_files) > 1:
        # Any summary would give the same answer. The last one written usually supersedes the most rows.
        newest = replace(summarized, name=f"{table} newest summary", files=summary_files[:1])
        relations.append(newest)
        rows = _drop_superseded(rows, newest.name, where)
    if unsummarized.files or unsummarized.rows is not None:
        relations.append(unsummarized)
        rows += f" UNION ALL {_preselect(unsummarized.name, where)}"
    return relations, _select_latest(f"({rows})")


def build_summary_sql(table: str) -> str:
    """Return a SELECT of the candidates of each device and name in `table`, even if they have no value."""
    candidates = _select_latest(f"({_preselect(table)})")
    return f"{candidates} ORDER BY device, name"


def _drop_superseded(rows: str, summary: str, where: str) -> str:
    """Return the SELECT `rows` without those that a later row in `summary` beats. A join is faster than ordering.

    A row that is ahead stays, because it competes only with others that are.
    """
    later_rows = f"""SELECT device, name, ts AS later_ts FROM {quote_identifier(summary)}
        WHERE {where} AND value IS NOT NULL AND unset_clock IS NULL AND NOT {IS_AHEAD_SQL}"""  # noqa: S608 - quoted
    # DuckDB would pass a filter on the device to only one side of an ANTI JOIN.
    return f"""SELECT {_ROW_LIST} FROM ({rows}) LEFT JOIN ({later_rows}) USING (device, name)
        WHERE {IS_AHEAD_SQL} OR (ts < later_ts) IS NOT TRUE"""  # noqa: S608 - constants


def _preselect(table: str, where: str = "true") -> str:
    """Return a SELECT of few rows that include the candidates. Comparing only times is much faster than ordering."""
    source = f"(FROM {quote_identifier(table)} WHERE {where})"
    groups = f"device, name, value IS NULL, unset_clock IS NULL, {IS_AHEAD_SQL}"
    times = f"SELECT max({SEEN_AT_SQL}) FROM {source} GROUP BY {groups}"  # noqa: S608 - quoted
    rows = f"SELECT {_ROW_LIST} FROM {source}"  # noqa: S608 - quoted
    return f"{rows} WHERE {SEEN_AT_SQL} IN ({times}) UNION ALL {rows} WHERE ts IS NULL"


def _select_latest(source: str) -> str:
    names = [*map(quote_identifier, _ROW_COLUMNS)]
    newest = f"first(struct_pack({', '.join(names)}) ORDER BY {_LATEST_FIRST})"
    groups = f"SELECT device, name, {newest} AS newest FROM {source} GROUP BY device, name, {IS_AHEAD_SQL}"  # noqa: S608 - constants
    unpacked = ", ".join(f"newest.{name} AS {name}" for name in names)
    return f"SELECT device, name, {unpacked} FROM ({groups})"  # noqa: S608 - constants


def _unite_candidates(numbers: str, texts: str) -> str:
    """Return a SELECT of the candidates with a value, without the texts of a numeric reading whose last is empty."""
    shared = "device, name, ts, received_at, unset_clock"
    # One window, and so one sort, has the latest text first and any numbers last.
    window = f"""PARTITION BY device, name ORDER BY text IS NULL, {WINNER_FIRST}
        ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING"""
    return f"""
        FROM (
            SELECT {shared}, value, NULL::VARCHAR AS text FROM ({numbers}) WHERE value IS NOT NULL
            UNION ALL SELECT {shared}, NULL, value FROM ({texts}) WHERE value IS NOT NULL
        ) QUALIFY text IS NULL OR first_value(text) OVER ({window}) <> '' OR last_value(value) OVER ({window}) IS NULL
    """  # noqa: S608 - constants


def _combine(numbers: str, texts: str) -> str:
    """Return the view's SELECT, from those of the candidates among the numbers and among the texts."""
    candidates = f"""
        SELECT device, name, max(ts) AS ts, max(value) AS value, max(text) AS text,
            max(received_at) AS received_at, max(unset_clock) AS unset_clock
        FROM (
            FROM ({_unite_candidates(numbers, texts)})
            QUALIFY rank() OVER (PARTITION BY device, name, {IS_AHEAD_SQL} ORDER BY {_BY_TIME}) = 1
        ) GROUP BY device, name, {IS_AHEAD_SQL}
    """  # noqa: S608 - constants
    return f"FROM ({candidates}) QUALIFY rank() OVER (PARTITION BY device, name ORDER BY {WINNER_FIRST}) = 1"


LATEST_SQL = _combine(_select_latest(READINGS), _select_latest(READINGS_TEXT))
"""The view's definition without summaries, for the plans of derived tables."""
