"""A read-only lake behind a console, with the methods, results and error classes of `Lake`, `Snapshot` and `Table`.

Limits: the console's limits on time and memory apply, whatever the caller allows. It keeps a snapshot for an hour.
"""

import time
import weakref
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from datetime import datetime
from queue import SimpleQueue
from threading import Event, Lock
from typing import NoReturn

import pyarrow as pa

from edgewater.errors import RejectError, quote_value
from edgewater.settings.project import read_project_timezone
from edgewater.system.time_zones import check_timezone
from lake.handle import Lake
from lake.query.engine import QueryParameters, read_all
from lake.query.limits import QueryLimits
from lake.query.parameters import encode_parameters
from lake.query.remote_messages import (
    SNAPSHOT_KEPT_S,
    Command,
    CountRows,
    DescribeTable,
    Open,
    Query,
    Scan,
    TakeSnapshot,
)
from lake.query.result import Result
from lake.query.timestamps import is_local_time, parse_timestamp
from lake.snapshot import Snapshot, Table
from lake.snapshots.snapshot_files import NO_VERSION
from lake.snapshots.time_travel import parse_snapshot_selector

from .address import ConsoleAddress
from .transport import RemoteStream, send_command


class RemoteLake(Lake):
    """A lake on another machine, as returned by `edgewater.open("https://...")`. Threads may share one instance."""

    def __init__(self, address: ConsoleAddress, timezone: str | None = None) -> None:
        (remote,) = _fetch(address, Open()).to_pylist()
        # The order is that of `find_timezone()`.
        self.timezone = _choose_timezone(timezone, read_project_timezone(None) or remote["timezone"])
        self.location = address.url
        self.lake_id = remote["lake_id"]
        self._address = address
        # The garbage collector adds to this at any moment, which a SimpleQueue permits.
        self._unused_snapshots: SimpleQueue[str] = SimpleQueue()
        self._lock = Lock()

    def __repr__(self) -> str:
        return f"<RemoteLake at {self.location}>"

    def close(self) -> None:
        """Do nothing, because no connection stays open between calls."""

    def query(
        self,
        sql: str,
        parameters: QueryParameters | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        timezone: str | None = None,
    ) -> Result:
        """Run one SELECT statement on the latest snapshot. See `Lake.query()`."""
        timezone = _choose_timezone(timezone, self.timezone)
        command = _build_query(None, sql, parameters, timeout_s, memory_bytes, timezone)
        return _fetch_result(self._address, command, memory_bytes)

    def snapshot(self, at: int | str | datetime | None = None, *, keep_s: float = SNAPSHOT_KEPT_S) -> Snapshot:
        """Return a snapshot that the console keeps for up to `keep_s`. See `Lake.snapshot()`."""
        # The console is not told the zone here. It gets an age as it is, so that its own clock counts.
        if isinstance(at, str) and is_local_time(at):
            at = parse_snapshot_selector(at, time.time_ns() // 1000, self.timezone)
        selector = _format_time(at) if isinstance(at, datetime) else at
        with self._lock:
            unused = [self._unused_snapshots.get() for _ in range(self._unused_snapshots.qsize())]
        (row,) = _fetch(self._address, TakeSnapshot(selector, keep_s, unused)).to_pylist()
        snapshot = RemoteSnapshot(self._address, row["id"], row["transaction"], dict(row["versions"]), self.timezone)
        weakref.finalize(snapshot, self._unused_snapshots.put, row["id"])
        return Snapshot(snapshot)

    def _refuse_change(self, *_arguments: object, **_keywords: object) -> NoReturn:
        """Raise RejectError, because a remote lake is read-only."""
        raise RejectError(f"the lake at {self.location} is read-only; to change it, open its directory on the server")

    transaction = transact = commit = check = maintain = _refuse_change


class RemoteSnapshot:
    """The `SnapshotSource` of a remote lake. The console may release the snapshot once this object is gone."""

    def __init__(
        self,
        address: ConsoleAddress,
        snapshot_id: str,
        transaction: int,
        versions: Mapping[str, int],
        timezone: str,
        original: RemoteSnapshot | None = None,
    ) -> None:
        self.transaction = transaction
        self.versions = {table: version for table, version in versions.items() if version != NO_VERSION}
        self.tables = tuple(sorted(versions))
        self.timezone = timezone
        self._listed_versions = versions
        self._address = address
        self._id = snapshot_id
        self._original = original  # A copy keeps the snapshot from being released.

    def with_timezone(self, timezone: str | None) -> RemoteSnapshot:
        """Return this snapshot with another default time zone. Raise RejectError if the zone is unknown."""
        zone = _choose_timezone(timezone, self.timezone)
        original = self._original or self
        return RemoteSnapshot(self._address, self._id, self.transaction, self._listed_versions, zone, original)

    def files(self, table: str) -> NoReturn:
        """Raise RejectError, because the files are on another machine."""
        raise RejectError(
            f"a console does not serve the files of {quote_value(table)}; read its rows with scan() or stream()"
        )

    def rows(self, table: str) -> int:
        """Return the number of rows in `table`. See `Snapshot.rows()`."""
        return int(_fetch(self._address, CountRows(self._id, table))["rows"][0].as_py())

    def table(self, table: str) -> RemoteTable:
        """Return `table` as of this snapshot. Raise RejectError if it does not exist."""
        return RemoteTable(self, table, _fetch(self._address, DescribeTable(self._id, table)).schema)

    def scan(
        self,
        table: str,
        columns: Sequence[str] | None = None,
        device: str | None = None,
        start: datetime | str | None = None,
        end: datetime | str | None = None,
        *,
        timezone: str | None = None,
    ) -> pa.Table:
        """Read rows of `table` into a `pyarrow.Table`. See `Table.scan()`."""
        return self.fetch_scan(table, columns, device, start, end, timezone).arrow()

    def fetch_scan(
        self,
        table: str,
        columns: Sequence[str] | None,
        device: str | None,
        start: datetime | str | None,
        end: datetime | str | None,
        timezone: str | None,
    ) -> Result:
        """Return the rows of `scan()` with their note."""
        names = None if columns is None else list(columns)
        timezone = _choose_timezone(timezone, self.timezone)
        start, end = _format_time(start, timezone), _format_time(end, timezone)
        command = Scan(self._id, table, names, device, start, end, timezone)
        return _fetch_result(self._address, command)

    def query(
        self,
        sql: str,
        parameters: QueryParameters | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        timezone: str | None = None,
        cancel: Event | None = None,
    ) -> Result:
        """Run one SELECT statement. See `Snapshot.query()`."""
        timezone = _choose_timezone(timezone, self.timezone)
        command = _build_query(self._id, sql, parameters, timeout_s, memory_bytes, timezone)
        return _fetch_result(self._address, command, memory_bytes, cancel)

    def stream(
        self,
        sql: str,
        parameters: QueryParameters | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        batch_rows: int | None = None,
        timezone: str | None = None,
        cancel: Event | None = None,
    ) -> AbstractContextManager[RemoteStream]:
        """Run a query whose result may not fit in memory. See `Snapshot.stream()`."""
        if batch_rows is not None and batch_rows < 0:
            raise RejectError(f"batch_rows={batch_rows} is negative; give a number above 0, or none")
        timezone = _choose_timezone(timezone, self.timezone)
        command = _build_query(self._id, sql, parameters, timeout_s, memory_bytes, timezone)
        return self._open_stream(command, batch_rows, cancel)

    @contextmanager
    def _open_stream(self, command: Query, batch_rows: int | None, cancel: Event | None) -> Iterator[RemoteStream]:
        # The context refers to `self`, so the snapshot is not released before the command is sent.
        with send_command(self._address, command, batch_rows, cancel) as result:
            yield result

    def describe(
        self,
        sql: str,
        parameters: QueryParameters | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        timezone: str | None = None,
        cancel: Event | None = None,
    ) -> pa.Schema:
        """Return the schema of a query's result without running it. See `Snapshot.describe()`."""
        timezone = _choose_timezone(timezone, self.timezone)
        command = _build_query(self._id, sql, parameters, timeout_s, memory_bytes, timezone, schema_only=True)
        return _fetch_result(self._address, command, cancel=cancel).schema


class RemoteTable(Table):
    """One table in a remote snapshot. Its attributes and methods are those of `Table`."""

    def __init__(self, snapshot: RemoteSnapshot, name: str, schema: pa.Schema) -> None:
        self.name = name
        self._schema = schema
        self._source = snapshot

    @property
    def schema(self) -> pa.Schema:
        """The names and types of the columns."""
        return self._schema

    def scan(
        self,
        columns: Sequence[str] | None = None,
        device: str | None = None,
        start: datetime | str | None = None,
        end: datetime | str | None = None,
        *,
        timezone: str | None = None,
    ) -> Result:
        """Read rows. See `Table.scan()`."""
        return self._source.fetch_scan(self.name, columns, device, start, end, timezone)


def _fetch(address: ConsoleAddress, command: Command) -> pa.Table:
    return _fetch_result(address, command).arrow()


def _fetch_result(
    address: ConsoleAddress, command: Command, memory_bytes: int | None = None, cancel: Event | None = None
) -> Result:
    with send_command(address, command, cancel=cancel) as result:
        rows = read_all(result, QueryLimits(memory_bytes=memory_bytes))
        return Result(rows, result.note)


def _build_query(
    snapshot_id: str | None,
    sql: str,
    parameters: QueryParameters | None,
    timeout_s: float | None,
    memory_bytes: int | None,
    timezone: str,
    *,
    schema_only: bool = False,
) -> Query:
    QueryLimits(timeout_s, memory_bytes)  # This rejects NaN, which JSON would turn into "no limit".
    memory_bytes = None if memory_bytes is None else int(memory_bytes)
    return Query(sql, encode_parameters(parameters), snapshot_id, timeout_s, memory_bytes, timezone, schema_only)


def _choose_timezone(timezone: str | None, default: str) -> str:
    return default if timezone is None else check_timezone(timezone)


def _format_time(value: datetime | str | None, timezone: str = "UTC") -> str | None:
    return None if value is None else parse_timestamp(value, timezone).isoformat()
