"""Hold the same rows in a real PostgreSQL and in a lake, and compare their answers as a client receives them."""

import contextlib
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pyarrow as pa

import lake
from edgewater_server.console.postgres.types import find_type
from tests.support.services.postgres import Postgres
from tests.support.services.postgres_port import PostgresPort, serve_postgres

# The width of an integer may differ, and a numeric without a scale arrives as a float.
_KINDS = {20: "integer", 21: "integer", 23: "integer", 700: "number", 701: "number", 1700: "number", 1043: 25}


@dataclass(frozen=True)
class _Answer:
    names: list[str]
    kinds: list[object]
    rows: list[list[bytes | None]]


@dataclass(frozen=True)
class PostgresPair:
    """Connections to PostgreSQL and to the port."""

    reference_connection: psycopg.Connection
    lake_connection: psycopg.Connection
    port: PostgresPort

    def set_timezone(self, zone: str) -> None:
        for connection in (self.reference_connection, self.lake_connection):
            connection.execute(f"SET TIME ZONE '{zone}'")

    def find_difference(self, sql: str, parameters: Sequence[object] | None = None, *, is_ordered: bool = True) -> str:
        """Return how the port's answer differs, or "". Where PostgreSQL fails, the port has to fail too."""
        expected = _ask(self.reference_connection, sql, parameters)
        actual = _ask(self.lake_connection, sql, parameters)
        if isinstance(expected, psycopg.Error) and isinstance(actual, psycopg.Error):
            # An error of the class 42 would mean that the test's SQL is wrong.
            is_same = str(expected.sqlstate).startswith("22") and actual.sqlstate != "XX000"
            return "" if is_same else f"{sql}\n  PostgreSQL: {expected}\n  port: {actual}"
        if isinstance(expected, psycopg.Error) or isinstance(actual, psycopg.Error):
            return f"{sql}\n  PostgreSQL: {str(expected)[:200]}\n  port: {str(actual)[:200]}"
        if (expected.kinds, len(expected.rows)) != (actual.kinds, len(actual.rows)):
            return f"{sql}\n  {len(actual.rows)} rows of {actual.kinds}, not {len(expected.rows)} of {expected.kinds}"
        if expected.names != actual.names:
            return f"{sql}\n  the names are {actual.names}, not {expected.names}"
        if not is_ordered:
            for answer in (expected, actual):
                answer.rows.sort(key=str)
        for number, (expected_row, row) in enumerate(zip(expected.rows, actual.rows, strict=True)):
            if not all(map(_is_same_value, expected.kinds, expected_row, row, strict=True)):
                return f"{sql}\n  row {number} is {row}, not {expected_row}"
        return ""


def _ask(connection: psycopg.Connection, sql: str, parameters: Sequence[object] | None) -> _Answer | psycopg.Error:
    try:
        cursor = psycopg.RawCursor(connection).execute(sql, parameters)
    except psycopg.Error as error:
        return error
    result = cursor.pgresult
    return _Answer(
        [column.name for column in cursor.description],
        [_KINDS.get(column.type_code, column.type_code) for column in cursor.description],
        [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)],
    )


def _is_same_value(kind: object, expected: bytes | None, actual: bytes | None) -> bool:
    if expected == actual or expected is None or actual is None or kind != "number":
        return expected == actual
    # Floats are summed in another order.
    return math.isclose(float(expected), float(actual), rel_tol=1e-12, abs_tol=1e-10)


def _name_type(arrow_type: pa.DataType) -> str:
    name = find_type(arrow_type).name
    return 'text COLLATE "C"' if name == "text" else name


@contextlib.contextmanager
def open_pair(directory: Path, rows: pa.Table, table: str = "meters") -> Iterator[PostgresPair]:
    """Serve `rows` as `table` from both servers. The port has PostgreSQL's dialect."""
    with lake.open(directory, create=True) as data_lake:
        data_lake.commit({table: rows})
    with (
        Postgres() as server,
        serve_postgres(directory, "postgresql") as port,
        psycopg.connect(server.url, autocommit=True, prepare_threshold=None) as reference_connection,
        psycopg.connect(port.uri, autocommit=True, prepare_threshold=None) as lake_connection,
    ):
        columns = ", ".join(f'"{field.name}" {_name_type(field.type)}' for field in rows.schema)
        reference_connection.execute(f"CREATE TABLE {table} ({columns})")
        with reference_connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
            for row in rows.to_pylist():
                copy.write_row(list(row.values()))
        pair = PostgresPair(reference_connection, lake_connection, port)
        pair.set_timezone("UTC")
        yield pair
