"""Keep a table in PostgreSQL equal to the exported one. Its primary key is the text of each row's key.

Guarantees: each chunk of a batch is one transaction, and repeating it changes nothing. Values reach the server only
through COPY. A row that PostgreSQL rejects is refused alone.

Limits: each attempt has a connection of its own, and leaves no state in the session, so that a pooler may be between.
"""

import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import datetime
from typing import Any

import pyarrow as pa

from edgewater.errors import StopError
from edgewater.install_advice import advise_install
from edgewater.settings.secret_references import resolve_secret
from edgewater_server.alarms.definition.config_types import Receiver, sanitize_field

from .failures import TIMEOUT_S
from .notification import SENT
from .postgres_columns import KEY_COLUMN, choose_types, encode_csv, plan_changes
from .row_batch import Chunk, RowBatch

try:
    import psycopg
    from psycopg.conninfo import conninfo_to_dict
    from psycopg.sql import SQL, Identifier
except ImportError:
    raise StopError(f"PostgreSQL needs psycopg; install it: {advise_install('postgres')}") from None

_KEY = Identifier(KEY_COLUMN)
_STAGE = Identifier("pg_temp", "edgewater_stage")
_CONNECTION_DEFAULTS = {
    "connect_timeout": round(TIMEOUT_S),
    "tcp_user_timeout": round(3000 * TIMEOUT_S),
    "keepalives_idle": round(TIMEOUT_S),
    "keepalives_interval": round(TIMEOUT_S),
    "fallback_application_name": "edgewater",
}
_SETTINGS = """SET LOCAL lock_timeout = '10s'; SET LOCAL statement_timeout = '1min';
    SET LOCAL idle_in_transaction_session_timeout = '1min'; SET LOCAL timezone = 'UTC'"""
_COLUMNS = """SELECT attname, format_type(atttypid, NULL) FROM pg_attribute
    WHERE attrelid = to_regclass(%s) AND attnum > 0 AND NOT attisdropped"""
_ROW_ERRORS = (psycopg.DataError, psycopg.IntegrityError, psycopg.errors.ProgramLimitExceeded)
"""The last is for a key that is too long for the index."""
_QUOTED = re.compile(r"""(["']).*\1""")


def check_connection(receiver: Receiver) -> None:
    """Log in, and change nothing. Raise StopError if that fails."""
    with _connect(receiver):
        pass


def send_rows(receiver: Receiver, batch: RowBatch, made_at: datetime) -> None:
    """Apply pending deletions and rows, and record their answers. Raise StopError if more than a row is wrong."""
    with _connect(receiver) as connection:
        table = _Table(connection, receiver.table)
        table.adapt(choose_types(batch.schema))
        for chunk in batch.iter_chunks(made_at):
            for count, answer in _apply_in_parts(table, chunk, slice(0, len(chunk.keys))):
                batch.record_answers([answer] * count, [None] * count)
                if batch.is_late():
                    return


def _apply_in_parts(table: _Table, chunk: Chunk, part: slice) -> Iterator[tuple[int, str]]:
    """Yield the length and the answer of each finished run of rows, in order. A part with a bad row is halved."""
    count = part.stop - part.start
    try:
        if chunk.is_deletion:
            table.delete(chunk.keys[part])
        else:
            table.upsert(chunk.keys[part], chunk.rows[part])
    except _ROW_ERRORS as error:
        answer = f"PostgreSQL: {_describe_error(error)}"
    else:
        answer = SENT.answer

    if answer == SENT.answer or count == 1:
        yield count, answer
        return

    middle = part.start + count // 2
    yield from _apply_in_parts(table, chunk, slice(part.start, middle))
    yield from _apply_in_parts(table, chunk, slice(middle, part.stop))


@contextmanager
def _connect(receiver: Receiver) -> Iterator[psycopg.Connection]:
    """Turn psycopg's errors into StopError. The reason is stored in the lake, so it has no part of the address."""
    place = receiver.places[0]
    address = resolve_secret(place, receiver.folder)
    try:
        options = conninfo_to_dict(address)
    except psycopg.Error:
        options = {}
    if not options:  # Without any, libpq would choose a database of this machine.
        raise StopError(f"{place} is not an address such as postgresql://user:password@host/database")

    settings: dict[str, Any] = {**_CONNECTION_DEFAULTS, **options, "client_encoding": "UTF8"}
    try:
        connection = psycopg.connect(autocommit=True, prepare_threshold=None, **settings)
    except psycopg.Error as error:
        reason = str(error).partition("\n")[0].rpartition("failed: ")[2].removeprefix("FATAL:").strip()
        raise StopError(f"cannot connect to PostgreSQL: {_QUOTED.sub('...', reason)}") from None

    with closing(connection):
        try:
            yield connection
        except psycopg.Error as error:
            raise StopError(f"PostgreSQL: {_describe_error(error)}") from None


def _describe_error(error: psycopg.Error) -> str:
    return sanitize_field(error.diag.message_primary or str(error).partition("\n")[0])


class _Table:
    """The receiver's table. Statements with names have no parameters, because a `%` in a name would count as one."""

    def __init__(self, connection: psycopg.Connection, name: str) -> None:
        self._connection = connection
        self._label = name
        self._name = Identifier(*name.split("."))

    def adapt(self, types: dict[str, str]) -> None:
        """Create the table, or add and widen columns, so that it takes rows with these types."""
        with self._transaction() as cursor:
            present = dict(cursor.execute(_COLUMNS, [self._name.as_string(cursor)]).fetchall())
            if not present:
                # Keys are only compared for equality, and "C" keeps their index valid when the system's locales change.
                cursor.execute(SQL('CREATE TABLE {} ({} text COLLATE "C" PRIMARY KEY)').format(self._name, _KEY))
                present = {KEY_COLUMN: "text"}

            changes = []
            for column, kind in plan_changes(self._label, present, types).items():
                change = SQL("ALTER COLUMN {} TYPE {}" if column in present else "ADD COLUMN {} {}")
                changes.append(change.format(Identifier(column), SQL(kind)))
            if changes:
                cursor.execute("SET LOCAL statement_timeout = '1h'")  # Widening rewrites the whole table.
                cursor.execute(SQL("ALTER TABLE {} {}").format(self._name, SQL(", ").join(changes)))

    def delete(self, keys: list[str]) -> None:
        with self._transaction() as cursor:
            self._stage(cursor, pa.table({KEY_COLUMN: keys}))
            # A join might read the whole table, because the stage has no statistics.
            cursor.execute(
                SQL("DELETE FROM {0} WHERE {1} = ANY (ARRAY(SELECT {1} FROM {2}))").format(self._name, _KEY, _STAGE)
            )

    def upsert(self, keys: list[str], rows: pa.Table) -> None:
        updates = SQL(", ").join(SQL("{0} = excluded.{0}").format(Identifier(name)) for name in rows.column_names)
        rows = rows.add_column(0, KEY_COLUMN, pa.array(keys, pa.string()))

        # One statement cannot change a row twice, so only the last row of each key is sent.
        last_positions = {key: position for position, key in enumerate(keys)}
        if len(last_positions) < len(keys):
            rows = rows.take(list(last_positions.values()))

        with self._transaction() as cursor:
            columns = self._stage(cursor, rows)
            statement = SQL("INSERT INTO {} ({}) TABLE {} ON CONFLICT ({}) DO UPDATE SET {}")
            cursor.execute(statement.format(self._name, columns, _STAGE, _KEY, updates))

    def _stage(self, cursor: psycopg.Cursor, rows: pa.Table) -> psycopg.sql.Composed:
        """Copy `rows` into a temporary table with the types of the real one, and return the list of their columns."""
        columns = SQL(", ").join(map(Identifier, rows.column_names))
        statement = SQL("CREATE TEMPORARY TABLE {} ON COMMIT DROP AS SELECT {} FROM {} WITH NO DATA")
        cursor.execute(statement.format(_STAGE, columns, self._name))
        with cursor.copy(SQL("COPY {} FROM STDIN (FORMAT csv)").format(_STAGE)) as copy:
            copy.write(encode_csv(rows))
        return columns

    @contextmanager
    def _transaction(self) -> Iterator[psycopg.Cursor]:
        with self._connection.transaction(), self._connection.cursor() as cursor:
            cursor.execute(_SETTINGS)
            yield cursor
