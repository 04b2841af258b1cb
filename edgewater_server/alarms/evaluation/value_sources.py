"""Give the values that a rule watches in one shape, whether they are readings or a column of a stream.

A stream is any table with the columns `device` and `ts` that is only appended to, so a job's table can be one.
An empty name for the stream means the readings.
"""

from collections.abc import Iterable, Mapping

from edgewater.errors import quote_value
from edgewater.protocol.sibling_columns import find_siblings
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.text.suggestions import find_closest_name
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.transaction_log.records import Column
from lake.views.table_listing import BUILTIN_VIEWS

_NUMBER_TYPES = ("double", "float", "long", "integer", "short", "byte", "boolean")
"""A boolean counts as 1 or 0, as it does in a reading."""
_ORIGIN_COLUMNS = {
    "unset_clock": ("VARCHAR", ("string",)),
    "function": ("VARCHAR", ("string",)),
    "epoch": ("BIGINT", ("long",)),
    "seq": ("BIGINT", ("long",)),
    "row": ("INTEGER", ("integer", "long")),
}
"""The columns that a job's table may lack, each with its type in SQL and the stored types that fit it."""
_ORIGIN_SQL = ", ".join(map(quote_identifier, _ORIGIN_COLUMNS))
_NO_ROWS_SQL = (
    "SELECT NULL::VARCHAR AS device, NULL::VARCHAR AS name, NULL::TIMESTAMPTZ AS ts, NULL::TIMESTAMPTZ AS received_at, "
    "NULL::DOUBLE AS value, NULL::VARCHAR AS text, "
    + ", ".join(f"NULL::{sql_type} AS {quote_identifier(name)}" for name, (sql_type, _) in _ORIGIN_COLUMNS.items())
    + " WHERE false"
)


def select_values(snapshot: InternalSnapshot, stream: str, names: Iterable[str], *, with_text: bool = False) -> str:
    """Return a SELECT of the readings with these `names`, or of these columns of `stream`.

    Its columns are device, name, ts, received_at, value, text, unset_clock, function, epoch, seq and row. `value` is
    null for a cell without a number. In a table without `received_at`, that is `ts`. A stream or column that does not
    exist has no rows. The SQL reads only the stream's table, or `readings` and, `with_text`, `readings_text`.
    """
    names = sorted(names)
    if not stream:
        return select_readings([READINGS, READINGS_TEXT] if with_text else [READINGS], names)

    columns = _get_columns(snapshot, stream) if is_stream(snapshot, stream) else {}
    selects = [_select_column(snapshot, stream, name) for name in names if name.lower() in columns]
    return " UNION ALL ".join(selects) or _NO_ROWS_SQL


def select_readings(tables: Iterable[str], names: Iterable[str] | None) -> str:
    """Return a SELECT like that of `select_values()`, from `readings`, `readings_text` or both. None is all names."""
    condition = "true"
    if names is not None:
        name_list = ", ".join(map(quote_literal, sorted(names)))
        if not name_list:
            return _NO_ROWS_SQL
        condition = f"name IN ({name_list})"

    cells = {READINGS: "value, NULL::VARCHAR AS text", READINGS_TEXT: "NULL::DOUBLE AS value, value AS text"}
    return " UNION ALL ".join(
        f"SELECT device, name, ts, received_at, {cells[table]}, {_ORIGIN_SQL} FROM {table} WHERE {condition}"  # noqa: S608 - quoted
        for table in tables
    )


def _select_column(snapshot: InternalSnapshot, stream: str, name: str) -> str:
    columns = _get_columns(snapshot, stream)
    cells = _list_with_siblings(columns, name)
    numbers = [f"s.{quote_identifier(cell.name)}::DOUBLE" for cell in cells if cell.type in _NUMBER_TYPES]
    texts = [f"s.{quote_identifier(cell.name)}" for cell in cells if cell.type == "string"]
    value = f"coalesce({', '.join(numbers)})" if numbers else "NULL::DOUBLE"
    text = f"coalesce({', '.join(texts)})" if texts else "NULL::VARCHAR"
    received_at = "s.ts" if get_arrival_column(snapshot, stream) == "ts" else "s.received_at"

    origin = []
    for origin_name, (sql_type, stored_types) in _ORIGIN_COLUMNS.items():
        quoted = quote_identifier(origin_name)
        cell = f"s.{quoted}" if _has_column(columns, origin_name, *stored_types) else f"NULL::{sql_type}"
        origin.append(f"{cell} AS {quoted}")

    return f"""SELECT s.device AS device, {quote_literal(name)} AS name, s.ts AS ts, {received_at} AS received_at,
        {value} AS value, {text} AS text, {", ".join(origin)} FROM {quote_identifier(stream)} s"""  # noqa: S608 - quoted


def list_value_columns(snapshot: InternalSnapshot, stream: str, name: str) -> tuple[list[str], list[str]]:
    """Return the stored columns that hold the numbers of the column `name`, and those that hold its other values."""
    if not is_stream(snapshot, stream) or name.lower() not in (columns := _get_columns(snapshot, stream)):
        return [], []

    cells = _list_with_siblings(columns, name)
    numbers = [cell.name for cell in cells if cell.type in _NUMBER_TYPES]
    return numbers, [cell.name for cell in cells if cell.name not in numbers]


def is_stream(snapshot: InternalSnapshot, table: str) -> bool:
    """Return True if `table` exists, and rules can watch its columns."""
    return table in snapshot.tables and not _explain_unusable_table(snapshot, table)


def is_sequenced(snapshot: InternalSnapshot, table: str) -> bool:
    """Return True if the rows of the existing `table` are appended in the order of each device's `epoch` and `seq`."""
    columns = _get_columns(snapshot, table)
    has_positions = _has_column(columns, "epoch", "long") and _has_column(columns, "seq", "long")
    # These jobs may hold a row back, and write it after a later one.
    is_delayed = any(entry.name == table and entry.kind in ("final", "keyed") for entry in snapshot.catalog)
    return has_positions and not is_delayed


def marks_imports(snapshot: InternalSnapshot, stream: str) -> bool:
    """Return True if the imported rows of `stream` can be told from live ones."""
    if not stream:
        return True
    return stream in snapshot.tables and _has_column(_get_columns(snapshot, stream), "function", "string")


def get_arrival_column(snapshot: InternalSnapshot, table: str) -> str:
    """Return the column of the existing `table` that `select_values()` gives as `received_at`."""
    return "received_at" if _has_column(_get_columns(snapshot, table), "received_at", "timestamp") else "ts"


def explain_unusable_column(snapshot: InternalSnapshot, stream: str, name: str, *, with_text: bool = False) -> str:
    """Return why the column `name` of `stream` has no values for a rule, or an empty string if it can have some."""
    if reason := _explain_unusable_table(snapshot, stream):
        return reason

    columns = _get_columns(snapshot, stream)
    if name.lower() not in columns:
        return f"the stream {stream} has no column {quote_value(name)} yet{_suggest(name.lower(), columns)}"
    number_columns, _ = list_value_columns(snapshot, stream, name)
    column_type = columns[name.lower()].type
    if not (number_columns or (with_text and column_type == "string")):
        return f"the column {name} of {stream} has the type {column_type}; send a number in a column of its own"
    return ""


def explain_changing_rows(table: str) -> str:
    """Return the advice for a rule whose `stream` is a view or a stored query."""
    return (
        f"{table} is a query whose rows can change, so it cannot be a stream; put the condition into the WHERE of a "
        'view and watch that with table = "VIEW" and ends_after, or write a rule with sql = "..."'
    )


def _explain_unusable_table(snapshot: InternalSnapshot, table: str) -> str:
    use_sql = 'write a rule with sql = "..." instead'
    is_query = any(entry.name == table and entry.kind in ("view", "stored") for entry in snapshot.catalog)
    is_builtin_view = table in BUILTIN_VIEWS and table not in snapshot.tables
    if is_query or is_builtin_view or table in snapshot.saved_queries:
        return explain_changing_rows(table)
    if table not in snapshot.tables:
        return f"there is no stream {quote_value(table)} yet{_suggest(table, snapshot.tables)}"

    columns = _get_columns(snapshot, table)
    if any(column.fold for column in columns.values()):
        return f"the rows of {table} change when they are merged; {use_sql}"
    if not (_has_column(columns, "device", "string") and _has_column(columns, "ts", "timestamp")):
        return f"the table {table} needs the text column device and the time column ts; add them, or {use_sql}"
    return ""


def _suggest(name: str, names: Iterable[str]) -> str:
    closest = find_closest_name(name, [*names])
    return f"; did you mean {closest}?" if closest else ""


def _get_columns(snapshot: InternalSnapshot, table: str) -> dict[str, Column]:
    """Return the columns by their names in lower case, which is how SQL compares them."""
    return {column.name.lower(): column for column in snapshot.columns(table)}


def _has_column(columns: Mapping[str, Column], name: str, *types: str) -> bool:
    return name in columns and columns[name].type in types


def _list_with_siblings(columns: Mapping[str, Column], name: str) -> list[Column]:
    """Return a column, and then those with its odd cells. If text came first, the numbers are among the latter."""
    column = columns[name.lower()]
    siblings = find_siblings({other.name for other in columns.values()})
    return [column, *(other for other in columns.values() if siblings.get(other.name) == column.name)]
