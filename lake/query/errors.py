"""Turn DuckDB's errors into helpful messages: the reason, the position in the SQL, a suggestion, and the valid names.

DuckDB marks the position with a line of the SQL and carets, which are kept. Its suggestions are replaced, because it
knows tables (`pg_class`) and settings that a lake's queries cannot use. Control characters are escaped.

Limits: a list shows at most `NAMES_MAX` names.
"""

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from edgewater.errors import RejectError
from edgewater.protocol.streams import MARKS, PARTIALS_SUFFIX
from edgewater.text.suggestions import find_closest_name
from edgewater.text.tables import escape_text
from lake.query.limits import QueryLimits
from lake.query.syntax.analysis import analyze_query
from lake.tables.own_tables import STATE_TABLES
from lake.tables.sql_quoting import quote_identifier, quote_literal

NAMES_MAX = 40

_UNKNOWN_TABLE = re.compile(r"Table with name \"?(.+?)\"? does not exist!")
_UNKNOWN_COLUMN = re.compile(r"Referenced column \"(.+?)\" (?:was )?not found")
_UNKNOWN_QUALIFIED_COLUMN = re.compile(r"(?:Table|Values list) \"(.+?)\" does not have a column named \"(.+?)\"")
_UNKNOWN_QUALIFIER = re.compile(r"Referenced table \"([^\".]+)[^\"]*\" not found")
_UNKNOWN_FUNCTION = re.compile(
    r"(?:Scalar|Aggregate|Table|Macro)? ?Function with name \"?(.+?)\"? (?:does not exist|is not in)"
)
_MISSING_FILE = re.compile(r"No files found that match the pattern \"(.+?)\"")
_MISSING_ALLOWED_FILE = re.compile(r"Permission Error: Cannot access file \"(.+\.parquet)/\*\*/\*\.parquet\"")
"""DuckDB tries a file that it cannot find as a folder, which a query may not read."""
_DAMAGED_FILE = re.compile(
    r"(?:Failed to read|Could not read enough bytes from|No magic bytes found at end of) (?:Parquet )?file"
    r"|too small to be a Parquet file|Parquet file has|Parquet magic bytes|TProtocolException|don't know what type"
    r"|Out of buffer|[Cc]orrupt(?:ed)? file|deserialize thrift|ZSTD decompression failed"
)
"""What DuckDB and pyarrow say about damaged files. Several of these messages do not name the file."""
_UNSIGNED_OVERFLOW = re.compile(r"Type UINT128 with value (\d+) can't be cast .* type INT128")
_VALUE_ERROR = re.compile(r"\s*(?:Conversion|Out of Range|Invalid Input) Error: ")
_POSITION = re.compile(r"^LINE \d+:.*(?:\n *\^+ *$)?", re.MULTILINE)
_ERROR_PREFIX = re.compile(r"(?:Catalog|Binder|Parser|Conversion|Invalid Input|Out of Range|Not implemented) Error: ")


class QueryCancelledError(RejectError):
    """The caller cancelled a query."""


class QueryTimeoutError(RejectError):
    """A query took longer than it is allowed. Query less at once, or raise the limit."""


class QueryTooLargeError(RejectError):
    """A query needs more memory or temporary disk space than it is allowed. Query less at once, or raise the limit."""


class QueryValueError(RejectError):
    """A query cannot compute with a value, such as a number that is too large for the type to which it is cast."""


class UnknownColumnError(RejectError):
    """A query names a `column` that its tables do not have, or do not have yet."""

    def __init__(self, message: str, column: str = "") -> None:
        super().__init__(message)
        self.column = column


class UnknownTableError(RejectError):
    """A query or a view that it reads names a `table` that does not exist, or does not exist yet."""

    def __init__(self, message: str, table: str = "") -> None:
        super().__init__(message)
        self.table = table


class UnknownFunctionError(RejectError):
    """A query calls a function that does not exist."""


class NotOneSelectError(RejectError):
    """The SQL has no statement, several statements, or one that is not a SELECT."""


def build_query_error(reason: str, message: str) -> RejectError:
    """Return an error with `message`, of the type that fits DuckDB's `reason`."""
    if is_out_of_memory(reason):
        return QueryTooLargeError(message)
    if column := _find_unknown_column(reason):
        return UnknownColumnError(message, column)
    if table := find_unknown_table(reason):
        return UnknownTableError(message, table)
    if _UNKNOWN_FUNCTION.search(reason):
        return UnknownFunctionError(message)
    if is_value_error(reason):
        return QueryValueError(message)
    return RejectError(message)


def summarize_error(message: str) -> str:
    """Return the message of a query's error in one line, without its excerpt of the SQL."""
    lines = _POSITION.sub("", message).splitlines()
    return "; ".join(line.strip() for line in lines if line.strip())


def choose_query_remedy(message: str) -> str:
    """Return the edit that lets a query accept the value in the message of a QueryValueError."""
    is_too_large = "out of range" in message or "Overflow" in message
    return "keep DOUBLE in the query" if is_too_large else "let the query handle this value"


def build_timeout_error(limits: QueryLimits) -> QueryTimeoutError:
    # Most limits are fixed, as those of the console's pages are, so no option is named by default.
    remedy = f", aggregate, or allow more ({limits.timeout_option})" if limits.timeout_option else ""
    return QueryTimeoutError(f"the query took longer than {limits.timeout_s:g} s; filter by device and time{remedy}")


def is_out_of_memory(reason: str) -> bool:
    """Return True if DuckDB's `reason` says that it ran out of memory or temporary disk space."""
    return reason.lstrip().startswith(("Out of Memory Error", "std::bad_alloc"))


def is_value_error(reason: str) -> bool:
    """Return True if DuckDB's `reason` says that it cannot compute with a value."""
    return _VALUE_ERROR.match(reason) is not None and _DAMAGED_FILE.search(reason) is None


def find_unknown_table(reason: str) -> str:
    """Return the table that does not exist according to DuckDB's `reason`, or "" for any other failure."""
    match = _UNKNOWN_TABLE.search(reason)
    return match[1] if match else ""


def _find_unknown_column(reason: str) -> str:
    """Return the column that does not exist according to DuckDB's `reason`, or "" for any other failure."""
    if match := _UNKNOWN_QUALIFIED_COLUMN.search(reason):
        return match[2]
    match = _UNKNOWN_COLUMN.search(reason)
    return match[1] if match else ""


def explain_query_error(
    reason: str,
    sql: str,
    relations: Mapping[str, Sequence[str]],
    names: Callable[[], Collection[str]] = tuple,
    memory_option: str = "",
) -> str:
    """Return a message of a few lines that explains DuckDB's `reason` why `sql` failed.

    `relations` maps table names to their columns. `names` returns the names of the readings, which users often mistake
    for columns. `memory_option` names the setting that limits the memory, if it is not the query's own option.
    """
    reason = reason.strip()
    if (match := _MISSING_ALLOWED_FILE.match(reason)) and match[1] not in sql:
        text = "the query failed: " + _explain_missing_file(match[1])
    elif reason.startswith("Permission Error"):
        text = "a query reads the lake's tables and nothing else: " + reason.removeprefix("Permission Error: ")
    elif is_out_of_memory(reason):
        text = _explain_out_of_memory(reason, memory_option or "`edgewater query --memory`, or memory_bytes= in Python")
    else:
        text = "the query failed: " + _explain_failure(reason, sql, relations, names)
    return "\n".join(escape_text(line.expandtabs(2)) for line in text.splitlines())


def _explain_out_of_memory(reason: str, option: str) -> str:
    first = reason.splitlines()[0].removeprefix("Out of Memory Error: ")
    if "max_temp_directory_size" in reason or "offload" in first:
        resource = "more temporary disk space than allowed"
    else:
        resource = "more memory than allowed"
    return (
        f"the query needs {resource}: {first}; read fewer columns, filter by device and time, "
        f"aggregate before you sort or join, or give it more ({option})"
    )


def _explain_failure(
    reason: str, sql: str, relations: Mapping[str, Sequence[str]], names: Callable[[], Collection[str]]
) -> str:
    position = _extract_position(reason)
    # A name with a space belongs to a part of a built-in view.
    relations = {name: columns for name, columns in relations.items() if " " not in name}

    if hint := _explain_dotted_column(reason, sql, relations):
        return hint + position
    if table := find_unknown_table(reason):
        hint = _suggest_name(table, relations)
        return f"there is no table {table}{hint}{position}\ntables: {_format_names(_list_usual_tables(relations))}"
    if column := _find_unknown_column(reason):
        return _explain_unknown_column(column, _find_relevant_columns(sql, relations), position, names)

    if match := _UNSIGNED_OVERFLOW.search(reason):
        return f"the UHUGEINT {match[1]} is too large for a signed number of 128 bits; cast it to VARCHAR or DOUBLE"
    if match := _MISSING_FILE.search(reason):
        return _explain_missing_file(match[1])
    if match := _UNKNOWN_FUNCTION.search(reason):
        # DuckDB often suggests installing an extension, which is not possible here.
        suggestion = re.search(r"^Did you mean \"(.+?)\"", reason, re.MULTILINE)
        hint = f"; did you mean {suggestion[1]}?" if suggestion else ""
        return f"there is no function {match[1]}{hint}{position}"
    if _DAMAGED_FILE.search(reason):
        cause = _ERROR_PREFIX.sub("", reason.splitlines()[0], count=1)
        return f"{cause}; a file of the lake seems to be damaged, so run `edgewater lake repair`"

    return _ERROR_PREFIX.sub("", reason, count=1)


def _list_usual_tables(names: Collection[str]) -> list[str]:
    """Leave out the tables of Edgewater's own state, and the unmerged rows of the others."""
    return sorted(name for name in names if name not in {*STATE_TABLES, MARKS} and not name.endswith(PARTIALS_SUFFIX))


def _explain_dotted_column(reason: str, sql: str, relations: Mapping[str, Sequence[str]]) -> str:
    """Return how to quote a column such as `mem.used`, if SQL took its first part for a table, and else ""."""
    match = _UNKNOWN_QUALIFIER.search(reason)
    if match is None:
        return ""
    columns = {column.lower(): column for column in _find_relevant_columns(sql, relations)}
    for written in re.findall(rf"(?<![\w.\"]){re.escape(match[1])}(?:\.\w+)+", sql):
        if column := columns.get(written.lower()):
            return f"the name {column} has a dot, so it needs double quotes: {quote_identifier(column)}"
    return ""


def _explain_missing_file(location: str) -> str:
    return f"the file {location} is not there any more; take a newer snapshot, or see `edgewater lake doctor`"


def _explain_unknown_column(
    name: str, columns: Sequence[str], position: str, names: Callable[[], Collection[str]]
) -> str:
    listed = f"\ncolumns: {_format_names(columns)}" if columns else ""
    # SQL reads double-quoted text as an identifier, which is the usual cause of an implausible column name.
    hint = "; text is written in single quotes" if re.search(r"\W", name) else _suggest_name(name, columns)

    reading = next((candidate for candidate in names() if candidate.lower() == name.lower()), None)
    if reading is not None:
        hint = f", but readings of that name: write FROM wide, or WHERE name = {quote_literal(reading)}"
        if f'"{name}"' in position:
            hint += "; text needs single quotes, and double quotes name a column"
    return f"there is no column {name}{hint}{position}{listed}"


def _extract_position(reason: str) -> str:
    """Return the line of SQL and the carets below it, if `reason` has them."""
    start = reason.find("\nLINE ")
    return "\n" + reason[start:].rstrip() if start >= 0 else ""


def _suggest_name(name: str, candidates: Iterable[str]) -> str:
    by_lower = {candidate.lower(): candidate for candidate in candidates}
    closest = find_closest_name(name.lower(), by_lower)
    return f"; did you mean {by_lower[closest]}?" if closest else ""


def _find_relevant_columns(sql: str, relations: Mapping[str, Sequence[str]]) -> list[str]:
    """Return the columns of the relations that the SQL may read."""
    tables = analyze_query(sql).possible_tables
    columns = [column for name in relations if name in tables for column in relations[name]]
    return list(dict.fromkeys(columns))


def _format_names(names: Sequence[str]) -> str:
    text = ", ".join(names[:NAMES_MAX])
    return text if len(names) <= NAMES_MAX else f"{text} and {len(names) - NAMES_MAX} more"
