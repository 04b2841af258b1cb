"""Keep one client's transaction, prepared statements and portals, and run the statements that change them.

Guarantees: after BEGIN, all queries read the snapshot that the first one took, unless the client has asked for READ
COMMITTED or less. Outside a transaction, each query reads the latest snapshot.

Limits: a session has at most PREPARED_MAX prepared statements with PREPARED_CHARACTERS_MAX in all, PORTALS_MAX portals
and SAVEPOINTS_MAX savepoints.
"""

import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import pyarrow as pa

from edgewater.errors import LimitError, quote_value
from lake.snapshots.internal_snapshot import InternalSnapshot

from .copy_out import CopyRequest
from .errors import PostgresError
from .parameters import infer_parameter_types, list_open_parameters, make_placeholder
from .queries import Cursor, Query
from .session_settings import Dialect, SessionSettings, SettingChanges, get_display_name
from .statements import Statement

PREPARED_MAX = 1000
PREPARED_CHARACTERS_MAX = 2_000_000
PORTALS_MAX = 16
SAVEPOINTS_MAX = 1000
NAME_CHARACTERS_MAX = 200

_IDLE = b"I"
_IN_TRANSACTION = b"T"
_FAILED = b"E"
_ALLOWED_AFTER_FAILURE = ("commit", "rollback", "rollback to", "empty")
_TAGS = {"rollback to": "ROLLBACK", "close": "CLOSE CURSOR"}


@dataclass(slots=True)
class PreparedStatement:
    """A parsed statement. `schema` is the result that the client was last told to expect."""

    statement: Statement
    copy: CopyRequest | None = None
    parameter_types: Sequence[int] = ()
    schema: pa.Schema | None = None

    @property
    def returns_rows(self) -> bool:
        return self.statement.kind in ("query", "show", "set_config")

    @property
    def types_by_number(self) -> dict[str, int]:
        """The OIDs of the parameters that occur in the statement."""
        return {str(number): self.parameter_types[number - 1] for number in self.statement.parameters}

    @property
    def size(self) -> int:
        return len(self.statement.sql) + len(self.parameter_types) + len(self.schema or ())


@dataclass(slots=True)
class Portal:
    """A statement with its parameters. `formats` says which columns are binary, and `cursor` exists once it runs."""

    prepared: PreparedStatement
    parameters: Mapping[str, object] = field(default_factory=dict)
    formats: Sequence[bool] = ()
    cursor: Cursor | None = None
    is_done: bool = False


class _Savepoint(NamedTuple):
    """The state that ROLLBACK TO restores. Clients cannot write data, so it consists of the settings."""

    name: str | None
    setting_changes: SettingChanges


class Session:
    """The state of a client that has signed in.

    Attributes:
        status: The transaction's state, as ReadyForQuery reports it.
        cancel: The event that stops the queries which start now.
        warnings: Warnings that the client has not been sent yet.
    """

    def __init__(
        self, settings: SessionSettings, get_snapshot: Callable[[], InternalSnapshot], slots: threading.Semaphore
    ) -> None:
        self.settings = settings
        self.status = _IDLE
        self.cancel = threading.Event()
        self.warnings: list[PostgresError] = []
        self._get_snapshot = get_snapshot
        self._slots = slots
        self._snapshot: InternalSnapshot | None = None
        self._prepared: dict[str, PreparedStatement] = {}
        self._portals: dict[str, Portal] = {}
        self._savepoints: list[_Savepoint] = []

    # Prepared statements and portals. Those with the empty name are replaced by the next one.

    def add_prepared(self, name: str, prepared: PreparedStatement) -> None:
        _check_name(name)
        if name in self._prepared:
            raise PostgresError("42P05", f"prepared statement {quote_value(name)} already exists")
        if name:
            remedy = "close some, or run DEALLOCATE ALL"
            if len(self._prepared) >= PREPARED_MAX:
                raise LimitError("the number of prepared statements", PREPARED_MAX + 1, PREPARED_MAX, remedy)
            size = prepared.size + sum(other.size for other in self._prepared.values())
            if size > PREPARED_CHARACTERS_MAX:
                raise LimitError("the length of all prepared statements", size, PREPARED_CHARACTERS_MAX, remedy)
        self._prepared[name] = prepared

    def get_prepared(self, name: str) -> PreparedStatement:
        if name not in self._prepared:
            raise PostgresError("26000", f"prepared statement {quote_value(name)} does not exist")
        return self._prepared[name]

    def forget_prepared(self, name: str) -> None:
        """Remove a prepared statement if it exists. Its portals stay open, as they do in PostgreSQL."""
        self._prepared.pop(name, None)

    def add_portal(self, name: str, portal: Portal) -> None:
        _check_name(name)
        if not name:
            self.close_portal(name)
        if name in self._portals:
            raise PostgresError("42P03", f"cursor {quote_value(name)} already exists")
        if name and len(self._portals) >= PORTALS_MAX:
            raise LimitError("the number of open cursors", PORTALS_MAX + 1, PORTALS_MAX, "close some, or commit")
        self._portals[name] = portal

    def get_portal(self, name: str) -> Portal:
        if name not in self._portals:
            raise PostgresError("34000", f"portal {quote_value(name)} does not exist")
        return self._portals[name]

    def close_portal(self, name: str) -> None:
        portal = self._portals.pop(name, None)
        if portal is not None and portal.cursor is not None:
            portal.cursor.close()

    def close_portals(self) -> None:
        for name in list(self._portals):
            self.close_portal(name)

    def close_expired_cursors(self) -> None:
        for portal in self._portals.values():
            if portal.cursor is not None:
                portal.cursor.close_if_expired()

    # Transactions

    def check_allowed(self, statement: Statement) -> None:
        """Raise PostgresError if the transaction has failed and `statement` does not end it."""
        if self.status == _FAILED and statement.kind not in _ALLOWED_AFTER_FAILURE:
            raise PostgresError(
                "25P02", "current transaction is aborted, commands ignored until end of transaction block"
            )

    def fail(self) -> None:
        """Abort the transaction after an error."""
        if self.status == _IDLE:
            self._end_transaction(commit=False)
        else:
            self.status = _FAILED

    def end_implicit_transaction(self) -> None:
        if self.status == _IDLE:
            self._end_transaction(commit=True)

    def _end_transaction(self, *, commit: bool) -> None:
        self.close_portals()
        self.settings.end_transaction(commit=commit)
        self._savepoints.clear()
        self.status = _IDLE
        self._snapshot = None

    def _take_snapshot(self) -> InternalSnapshot:
        if self.status == _IDLE or self.settings.get("transaction_isolation").lower().startswith("read "):
            return self._get_snapshot()
        if self._snapshot is None:
            self._snapshot = self._get_snapshot()
        return self._snapshot

    # Statements that return rows

    def find_parameter_types(self, prepared: PreparedStatement, declared: Sequence[int]) -> list[int]:
        """Return the OID of each parameter. `declared` has the client's OIDs, with 0 for unknown ones."""
        statement = prepared.statement
        oids = infer_parameter_types(statement.sql, declared)
        # In DuckDB's dialect, programs rely on passing text for a parameter without a type.
        if statement.kind != "query" or self.settings.dialect is Dialect.DUCKDB:
            return oids
        open_numbers = list_open_parameters(oids, declared)
        types = {str(number): oids[number - 1] for number in statement.parameters - open_numbers}
        if len(types) < len(statement.parameters):
            values = {str(number): make_placeholder(types.get(str(number), 0)) for number in statement.parameters}
            types = self._build_query(statement.sql, values, types).infer_parameter_types()
        return [types.get(str(number), oid) for number, oid in enumerate(oids, 1)]

    def describe(self, prepared: PreparedStatement) -> pa.Schema:
        """Return the schema of a statement's rows without running it."""
        statement = prepared.statement
        if statement.kind == "query":
            types = prepared.types_by_number
            placeholders = {number: make_placeholder(oid) for number, oid in types.items()}
            return self._build_query(statement.sql, placeholders, types).describe()
        if statement.name is None:
            names = ["name", "setting", "description"]
        elif statement.kind == "show":
            self.settings.get(statement.name)  # This raises if there is no such setting.
            names = [get_display_name(statement.name)]
        else:
            names = ["set_config"]
        return pa.schema((name, pa.string()) for name in names)

    def start(self, portal: Portal) -> Cursor:
        """Start a statement that returns or copies rows. The cursor is closed with `portal`."""
        statement = portal.prepared.statement
        copy = portal.prepared.copy
        if copy is not None or statement.kind == "query":
            sql = copy.query if copy else statement.sql
            portal.cursor = self._build_query(sql, portal.parameters, portal.prepared.types_by_number).start()
            return portal.cursor
        if statement.name is None:
            names, values = zip(*sorted(self.settings.values.items()), strict=True)
            columns = [list(map(get_display_name, names)), list(values), [""] * len(names)]
        else:
            if statement.kind == "set_config":
                self.settings.set(statement.name, statement.value, is_local=statement.is_local)
            columns = [[self.settings.get(statement.name)]]
        schema = self.describe(portal.prepared)
        portal.cursor = Cursor(schema, [pa.record_batch(columns, schema=schema)])
        return portal.cursor

    def _build_query(self, sql: str, parameters: Mapping[str, object], types: Mapping[str, int]) -> Query:
        return Query(sql, parameters, types, self._take_snapshot(), self.settings, self._slots, self.cancel)

    # Statements that return no rows

    def run_command(self, statement: Statement) -> str:
        """Run a statement that returns no rows, and return its command tag."""
        tag = _TAGS.get(statement.kind, statement.kind.upper())
        match statement.kind, statement.name:
            case "begin" | "start transaction", _:
                self._begin(statement.value)
            case "commit" | "rollback", _:
                if self.status == _IDLE:
                    self.warnings.append(PostgresError("25P01", "there is no transaction in progress"))
                tag = "ROLLBACK" if self.status == _FAILED else tag
                self._end_transaction(commit=tag == "COMMIT")
            case "savepoint" | "release" | "rollback to", _:
                self._run_savepoint_command(statement)
            case "set" | "reset", str(name):
                self.settings.set(name, statement.value, is_local=statement.is_local)
            case "reset", None:
                self.settings.reset_all()
            case "deallocate" | "close" | "discard", _:
                return f"{tag} {self._release(statement)}".strip()
        return tag

    def _begin(self, isolation: str | None) -> None:
        if self.status != _IDLE:
            self.warnings.append(PostgresError("25001", "there is already a transaction in progress"))
        self.status = _IN_TRANSACTION
        if isolation:
            self.settings.set("transaction_isolation", isolation)

    def _run_savepoint_command(self, statement: Statement) -> None:
        if self.status == _IDLE:
            raise PostgresError("25P01", f"{statement.kind.upper()} can only be used in transaction blocks")

        if statement.kind == "savepoint":
            _check_name(statement.name or "")
            if len(self._savepoints) >= SAVEPOINTS_MAX:
                raise LimitError("the number of savepoints", SAVEPOINTS_MAX + 1, SAVEPOINTS_MAX, "release some")
            self._savepoints.append(_Savepoint(statement.name, self.settings.changes))
            return

        positions = [index for index, savepoint in enumerate(self._savepoints) if savepoint.name == statement.name]
        if not positions:
            raise PostgresError("3B001", f"savepoint {quote_value(statement.name)} does not exist")

        newest = positions[-1]  # A savepoint hides earlier ones with the same name.
        if statement.kind == "release":
            del self._savepoints[newest:]
        else:
            del self._savepoints[newest + 1 :]
            self.settings.changes = self._savepoints[newest].setting_changes
            self.status = _IN_TRANSACTION

    def _release(self, statement: Statement) -> str:
        """Run DEALLOCATE, CLOSE or DISCARD, and return the end of its command tag."""
        match statement.kind, statement.name:
            case "deallocate", str(name):
                self.get_prepared(name)  # This raises an error for an unknown name.
                self.forget_prepared(name)
                return ""
            case "close", str(name):
                self.get_portal(name)
                self.close_portal(name)
                return ""
            case "discard", str(name):
                return name.upper()
            case "discard", None:
                if self.status != _IDLE:
                    raise PostgresError("25001", "DISCARD ALL cannot run inside a transaction block")
                self.settings.reset_all()

        # Only the forms with ALL get here. They keep the unnamed prepared statement.
        if statement.kind != "deallocate":
            self.close_portals()
        if statement.kind != "close":
            self._prepared = {name: prepared for name, prepared in self._prepared.items() if not name}
        return "ALL"


def _check_name(name: str) -> None:
    if len(name) > NAME_CHARACTERS_MAX:
        raise LimitError("a name's length", len(name), NAME_CHARACTERS_MAX, "shorten it")
