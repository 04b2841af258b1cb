"""Answer the messages of a client that has signed in, in the simple and in the extended query protocol.

The order of messages follows the chapter "Message Flow" of PostgreSQL's manual. Unlike there, errors in a query's SQL
are reported by Describe or Execute, and by Parse only if it has to infer the type of a parameter.

Limits: a message has at most MESSAGE_BYTES_MAX.
"""

import logging
import struct
import threading
from collections.abc import Callable, Sequence

import pyarrow as pa

from edgewater.errors import EdgewaterError

from .channel import Channel, DisconnectedError
from .copy_out import encode_copy, parse_copy
from .errors import PostgresError, add_sqlstate
from .messages import PROTOCOL_VIOLATION, MessageReader, encode_error, encode_strings, frame
from .parameters import decode_parameter
from .queries import Cursor
from .session import Portal, PreparedStatement, Session
from .statements import parse_statement, split_statements
from .values import conform_batch, encode_rows, find_type

MESSAGE_BYTES_MAX = 1_000_000
COLUMNS_MAX = 32_767
_ENDS_WITH_READY = (b"Q", b"S", b"F")
_IGNORED = (b"d", b"c", b"f")
"""The messages of COPY FROM, which a client may send before it sees that its COPY was refused."""

log = logging.getLogger("edgewater.console")


class Connection:
    """Serves one session. `check_user` raises PostgresError if the user may no longer be signed in."""

    def __init__(self, channel: Channel, session: Session, check_user: Callable[[], None]) -> None:
        self._channel = channel
        self._session = session
        self._check_user = check_user
        self._is_busy = False
        self._is_skipping = False
        self._handlers = {
            b"Q": self._handle_query,
            b"P": self._handle_parse,
            b"B": self._handle_bind,
            b"D": self._handle_describe,
            b"E": self._handle_execute,
            b"C": self._handle_close,
            b"H": self._handle_flush,
            b"S": MessageReader.expect_end,
            b"F": self._handle_function_call,
        }

    def cancel(self) -> None:
        """Stop the query that is running, if there is one. Any thread may call this."""
        event = self._session.cancel
        if self._is_busy:
            event.set()

    def serve(self, key: bytes) -> None:
        """Tell the client that it is signed in, and answer until it leaves. Raise PostgresError for a fatal error."""
        self._channel.deadline_s = None
        self._channel.check = self._check
        self._channel.send(frame(b"R", struct.pack("!i", 0)))
        self._report_settings()
        self._channel.send(frame(b"K", key))
        self._send_ready()
        try:
            while (message := self._channel.read_message(MESSAGE_BYTES_MAX))[0] != b"X":
                self._check()
                self._dispatch(*message)
        finally:
            self._session.close_portals()

    def _check(self) -> None:
        self._check_user()
        self._session.close_expired_cursors()

    def _dispatch(self, kind: bytes, body: bytes) -> None:
        if kind not in self._handlers and kind not in _IGNORED:
            raise PostgresError(PROTOCOL_VIOLATION, f"invalid frontend message type {kind[0]}")
        # After an error in the extended protocol, messages are discarded until the client sends Sync.
        if kind in _IGNORED or (self._is_skipping and kind != b"S"):
            return

        if self._session.cancel.is_set():
            self._session.cancel = threading.Event()
        self._is_busy = True
        try:
            self._handlers[kind](MessageReader(body))
        except DisconnectedError:
            raise
        except EdgewaterError as error:
            self._report_error(add_sqlstate(error))
        except Exception:
            log.exception("a request on the PostgreSQL port failed")
            self._report_error(PostgresError("XX000", "internal error; the console's log has the details"))
        finally:
            self._is_busy = False

        if kind in _ENDS_WITH_READY:
            self._is_skipping = False
            self._session.end_implicit_transaction()
            self._send_ready()

    def _report_error(self, error: PostgresError) -> None:
        self._session.close_portal("")
        self._session.fail()
        self._is_skipping = True
        self._channel.send(encode_error("ERROR", error))
        self._channel.flush()

    def _report_settings(self) -> None:
        for name, value in self._session.settings.take_unreported().items():
            self._channel.send(frame(b"S", encode_strings(name, value)))

    def _send_ready(self) -> None:
        self._report_settings()
        self._channel.send(frame(b"Z", self._session.status))
        self._channel.flush()

    # The simple protocol

    def _handle_query(self, reader: MessageReader) -> None:
        sql = reader.read_string()
        reader.expect_end()
        self._session.forget_prepared("")
        for text in split_statements(sql) or [""]:
            self._check()
            portal = Portal(self._prepare(text))
            if numbers := portal.prepared.statement.parameters:
                raise PostgresError("42P02", f"there is no parameter ${min(numbers)}")
            self._session.add_portal("", portal)
            if portal.prepared.returns_rows:
                self._describe_portal(portal)
            self._execute(portal, 0)
        self._session.close_portal("")

    def _handle_function_call(self, _: MessageReader) -> None:
        raise PostgresError("0A000", "function calls by OID are not supported")

    # The extended protocol

    def _handle_parse(self, reader: MessageReader) -> None:
        name = reader.read_string()
        sql = reader.read_string()
        declared = [reader.read_uint32() for _ in range(reader.read_uint16())]
        reader.expect_end()
        if not name:
            self._session.forget_prepared("")
        text, *others = split_statements(sql) or [""]
        if others:
            raise PostgresError("42601", "cannot insert multiple commands into a prepared statement")
        prepared = self._prepare(text)
        prepared.parameter_types = self._session.find_parameter_types(prepared, declared)
        self._session.add_prepared(name, prepared)
        self._channel.send(frame(b"1"))

    def _handle_bind(self, reader: MessageReader) -> None:
        name = reader.read_string()
        prepared = self._session.get_prepared(reader.read_string())
        parameter_formats = reader.read_formats()
        values = [reader.read_value() for _ in range(reader.read_uint16())]
        result_formats = reader.read_formats()
        reader.expect_end()

        types = prepared.parameter_types
        if len(values) != len(types):
            raise PostgresError(
                PROTOCOL_VIOLATION,
                f"bind message supplies {len(values)} parameters, but the prepared statement requires {len(types)}",
            )
        binary = _expand_formats(parameter_formats, len(values), "parameters")
        self._session.check_allowed(prepared.statement)

        timezone = self._session.settings.timezone
        parameters = {}
        for number in prepared.statement.parameters:
            index = number - 1
            parameters[str(number)] = decode_parameter(values[index], types[index], binary[index], timezone)

        self._session.add_portal(name, Portal(prepared, parameters, result_formats))
        self._channel.send(frame(b"2"))  # BindComplete

    def _handle_describe(self, reader: MessageReader) -> None:
        is_portal, name = _read_target(reader)
        if is_portal:
            self._describe_portal(self._session.get_portal(name))
            return
        prepared = self._session.get_prepared(name)
        types = prepared.parameter_types
        description = frame(b"n")
        if prepared.returns_rows:
            self._session.check_allowed(prepared.statement)
            prepared.schema = self._session.describe(prepared)
            description = _encode_row_description(prepared.schema, ())
        self._channel.send(frame(b"t", struct.pack(f"!H{len(types)}I", len(types), *types)) + description)

    def _handle_execute(self, reader: MessageReader) -> None:
        name = reader.read_string()
        rows_max = reader.read_int32()
        reader.expect_end()
        try:
            self._execute(self._session.get_portal(name), max(rows_max, 0))
        except BaseException:
            # A failed query must not continue, or look complete, after ROLLBACK TO.
            self._session.close_portal(name)
            raise

    def _handle_close(self, reader: MessageReader) -> None:
        is_portal, name = _read_target(reader)
        (self._session.close_portal if is_portal else self._session.forget_prepared)(name)
        self._channel.send(frame(b"3"))

    def _handle_flush(self, reader: MessageReader) -> None:
        reader.expect_end()
        self._channel.flush()

    # Running statements

    def _prepare(self, sql: str) -> PreparedStatement:
        statement = parse_statement(sql)
        self._session.check_allowed(statement)
        return PreparedStatement(statement, parse_copy(sql) if statement.kind == "copy" else None)

    def _describe_portal(self, portal: Portal) -> None:
        prepared = portal.prepared
        if not prepared.returns_rows:
            self._channel.send(frame(b"n"))
            return
        self._session.check_allowed(prepared.statement)
        if prepared.statement.kind == "query":
            # Execute nearly always follows, and starting now saves binding the query twice.
            prepared.schema = (portal.cursor or self._session.start(portal)).schema
        else:
            prepared.schema = self._session.describe(prepared)
        self._channel.send(_encode_row_description(prepared.schema, portal.formats))

    def _execute(self, portal: Portal, rows_max: int) -> None:
        statement = portal.prepared.statement
        self._session.check_allowed(statement)
        if statement.kind == "empty":
            self._channel.send(frame(b"I"))
            return
        if portal.prepared.returns_rows:
            cursor = portal.cursor or self._session.start(portal)
            self._send_rows(portal, cursor, rows_max)
            if rows_max and cursor.rows_fetched == rows_max:
                self._channel.send(frame(b"s"))
                return
            tag = "SHOW" if statement.kind == "show" else f"SELECT {cursor.rows_fetched}"
        else:
            tag = self._run_once(portal)
        if portal.cursor is not None and portal.cursor.note:
            self._session.warnings.append(PostgresError("01000", portal.cursor.note))
        while self._session.warnings:
            self._channel.send(encode_error("WARNING", self._session.warnings.pop(0)))
        self._channel.send(frame(b"C", encode_strings(tag)))

    def _run_once(self, portal: Portal) -> str:
        """Run a command or a COPY, and return its command tag."""
        if portal.is_done:
            raise PostgresError("55000", "the portal has already been run")
        portal.is_done = True
        if portal.prepared.copy is None:
            return self._session.run_command(portal.prepared.statement)
        cursor = self._session.start(portal)
        cursor.read_ahead()
        for data in encode_copy(cursor.schema, cursor.fetch(), self._session.settings.timezone):
            self._channel.send(data)
        return f"COPY {cursor.rows_fetched}"

    def _send_rows(self, portal: Portal, cursor: Cursor, rows_max: int) -> None:
        expected = portal.prepared.schema or cursor.schema
        # DuckDB types a parameter by its value, so with parameters other types do not mean that a table has changed.
        if expected.names != cursor.schema.names or (
            not portal.parameters and _list_types(expected) != _list_types(cursor.schema)
        ):
            # asyncpg and JDBC prepare the statement again when they see this routine.
            raise PostgresError("0A000", "cached plan must not change result type", "RevalidateCachedQuery")
        binary = _expand_formats(portal.formats, len(expected), "columns")
        timezone = self._session.settings.timezone
        for batch in cursor.fetch(rows_max):
            self._channel.send(encode_rows(conform_batch(batch, expected), binary, timezone))


def _read_target(reader: MessageReader) -> tuple[bool, str]:
    """Read the body of Describe or Close. Return whether it names a portal, and the name."""
    kind = reader.read_bytes(1)
    name = reader.read_string()
    reader.expect_end()
    if kind not in (b"S", b"P"):
        raise PostgresError(PROTOCOL_VIOLATION, f"invalid message subtype {kind[0]}")
    return kind == b"P", name


def _expand_formats(formats: Sequence[bool], count: int, what: str) -> Sequence[bool]:
    """Return a format for each of `count` values. No format means text, and a single one applies to all."""
    if len(formats) <= 1:
        return [any(formats)] * count
    if len(formats) != count:
        raise PostgresError(PROTOCOL_VIOLATION, f"bind message has {len(formats)} formats for {count} {what}")
    return formats


def _encode_row_description(schema: pa.Schema, formats: Sequence[bool]) -> bytes:
    if len(schema) > COLUMNS_MAX:
        raise PostgresError("54011", f"a result can have at most {COLUMNS_MAX} columns, and this has {len(schema)}")
    body = [struct.pack("!h", len(schema))]
    for field, is_binary in zip(schema, _expand_formats(formats, len(schema), "columns"), strict=True):
        kind = find_type(field.type)
        body += encode_strings(field.name), struct.pack("!IhIhih", 0, 0, kind.oid, kind.size, kind.modifier, is_binary)
    return frame(b"T", b"".join(body))


def _list_types(schema: pa.Schema) -> list[int]:
    return [find_type(field.type).oid for field in schema]
