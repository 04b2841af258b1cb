"""Ask DuckDB's parser about SQL text. Nothing here reads a table."""

import json
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from edgewater.errors import RejectError
from lake.query.checked_duckdb import duckdb
from lake.query.connection_cache import open_shared_cursor

if TYPE_CHECKING:
    import pyarrow as pa

_PARSED_STATEMENTS_MAX = 32


def parse_sql_to_json(sql: str) -> str:
    """Return DuckDB's syntax tree of the SELECTs in `sql` as JSON. For other statements, its member `error` is true."""
    return str(_ask_parser("SELECT json_serialize_sql(?)", [sql])[0])


@lru_cache(1)
def parse_current_query(sql: str) -> str:
    """Like `parse_sql_to_json()`, for the checks that look at one query in turn."""
    return parse_sql_to_json(sql)


def parse_sql(sql: str) -> dict[str, Any]:
    """Return the decoded tree of `parse_sql_to_json()`. Every failure is in its members `error` and `error_message`."""
    try:
        tree: dict[str, Any] = json.loads(parse_current_query(sql))
    except (duckdb.Error, RecursionError) as error:
        return {"error": True, "error_message": str(error)}
    return tree


@lru_cache(_PARSED_STATEMENTS_MAX)
def parse_statement(sql: str) -> duckdb.Statement:
    """Parse one of Edgewater's own statements, so that any connection can run it without parsing it again."""
    with open_shared_cursor("parser", lambda: duckdb.connect(":memory:")) as connection:
        statements: list[duckdb.Statement] = connection.extract_statements(sql)
    [statement] = statements
    return statement


def list_reserved_words() -> list[str]:
    """Return the words, in lower case, that need quotes to be the name of a table or a column."""
    sql = "SELECT list(keyword_name) FROM duckdb_keywords() WHERE keyword_category IN ('reserved', 'type_function')"
    return list(_ask_parser(sql, [])[0])


@lru_cache(1)
def list_function_names() -> tuple[str, ...]:
    """Return the functions that people call in expressions. Operators, collations and internal ones are left out."""
    sql = """SELECT list(DISTINCT function_name) FROM duckdb_functions()
        WHERE schema_name = 'main' AND function_type IN ('scalar', 'aggregate', 'window', 'macro')
            AND function_name ~ '[a-z][a-z0-9_]*' AND function_name !~ '(icu|collate)_.*'"""
    # These are part of the grammar, so the catalog lacks them.
    return tuple(sorted({*_ask_parser(sql, [])[0], "coalesce", "extract", "ifnull", "try_cast"}))


def name_sql_types(schema: pa.Schema) -> dict[str, str]:
    """Return the SQL type of each column of an Arrow schema."""
    with open_shared_cursor("parser", lambda: duckdb.connect(":memory:")) as connection:
        described = connection.from_arrow(schema.empty_table())
        return dict(zip(described.columns, map(str, described.types), strict=True))


def format_sql_from_json(tree: str) -> str:
    """Return the SQL of a syntax tree from `parse_sql_to_json()`. Raise RejectError if it is not valid."""
    try:
        return str(_ask_parser("SELECT json_deserialize_sql(?)", [tree])[0])
    except duckdb.Error as error:
        if "maximum nesting depth" in str(error):
            raise RejectError("the query is nested too deeply; simplify it") from None
        raise RejectError(f"the query cannot be rewritten: {error}") from None


def evaluate_interval(select: str) -> tuple[int, int, int] | None:
    """Return the months, days and microseconds of a SELECT of one constant interval, or None if it gives none.

    The caller must have checked that it only does arithmetic, because it runs without restrictions.
    """
    microseconds = "(hour(i) * 60 + minute(i)) * 60000000 + microsecond(i)"
    try:
        row = _ask_parser(f"SELECT year(i) * 12 + month(i), day(i), {microseconds} FROM ({select}) t(i)", [])  # noqa: S608
    except duckdb.Error:
        return None
    return None if row[0] is None else (row[0], row[1], row[2])


def _ask_parser(sql: str, parameters: list[str]) -> tuple[Any, ...]:
    with open_shared_cursor("parser", lambda: duckdb.connect(":memory:")) as connection:
        row: tuple[Any, ...] | None = connection.execute(sql, parameters).fetchone()
    assert row is not None, "a SELECT without FROM has a row"
    return row
