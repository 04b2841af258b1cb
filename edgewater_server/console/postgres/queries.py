"""Run a session's queries on the lake or on the catalog, in query processes and within the console's limits.

Limits: each query has the console's time and memory. The time includes the client's reading. A query holds one of the
server's slots until its last batch has been computed, and that batch is sent or has at most SHORT_BYTES_MAX.
"""

import threading
import time
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from typing import Any

import pyarrow as pa

from edgewater_server.console.network_sql import MEMORY_BYTES, TIMEOUT_S
from lake.planner.expiry_notes import explain_expired
from lake.query.batch_sizes import split_for_text
from lake.query.confined.client import check_tree_size
from lake.query.errors import QueryCancelledError, QueryTimeoutError
from lake.query.limits import QueryLimits
from lake.snapshots.internal_snapshot import InternalSnapshot

from .catalog import CatalogDatabase, is_catalog_query
from .dialect import Context, infer_open_parameters, rewrite_query
from .errors import PostgresError
from .session_settings import SessionSettings

BATCH_ROWS = 8192
SHORT_BYTES_MAX = 1_000_000
_SLOT_POLL_S = 0.1


class Cursor:
    """A result that is read in pieces. It stays a batch ahead, so that a short result frees `resources` at once."""

    def __init__(
        self,
        schema: pa.Schema,
        batches: Iterable[pa.RecordBatch],
        resources: ExitStack | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self.schema = schema
        self.note = ""
        """What the result may lack because of retention."""
        self.rows_fetched = 0
        """The number of rows that the latest `fetch()` has yielded."""
        self._batches: Iterator[pa.RecordBatch] | None = iter(batches)
        self._ready: deque[pa.RecordBatch] = deque()
        self._resources = resources or ExitStack()
        self._timeout_s = timeout_s
        self._deadline_s = time.monotonic() + timeout_s
        self._is_expired = False

    def fetch(self, rows_max: int = 0) -> Iterator[pa.RecordBatch]:
        """Yield the next `rows_max` rows, or all remaining rows if it is 0."""
        self.rows_fetched = 0
        while not rows_max or self.rows_fetched < rows_max:
            self.read_ahead()
            if not self._ready:
                return
            batch = self._ready.popleft()
            if rows_max and batch.num_rows > (wanted := rows_max - self.rows_fetched):
                self._ready.appendleft(batch.slice(wanted))
                batch = batch.slice(0, wanted)
            self.rows_fetched += batch.num_rows
            yield batch

    def read_ahead(self) -> None:
        """Compute the next rows, so that an error in them is raised now."""
        if self._is_expired:
            raise _build_timeout_error(self._timeout_s)
        while self._batches is not None and self._needs_batch():
            with _translate_interruptions(self._timeout_s):
                batch = next(self._batches, None)
            if batch is None:
                self.close()
            elif batch.num_rows:
                self._ready.append(batch)

    def _needs_batch(self) -> bool:
        # A large batch has to keep its slot and its time limit, because they bound the memory of open cursors.
        return not self._ready or (len(self._ready) == 1 and self._ready[0].get_total_buffer_size() <= SHORT_BYTES_MAX)

    def close_if_expired(self) -> None:
        """End the query if it is still running after its time limit. The next `fetch()` then fails."""
        if self._batches is not None and time.monotonic() > self._deadline_s:
            self._is_expired = True
            self._ready.clear()
            self.close()

    def close(self) -> None:
        self._batches = None
        self._resources.close()


@dataclass(slots=True)
class Query:
    """A client's statement, and all that it needs to run. `slots` bounds how many queries run at once.

    `parameters` and `parameter_types` have the values and the OIDs, by number.
    """

    sql: str
    parameters: Mapping[str, object]
    parameter_types: Mapping[str, int]
    snapshot: InternalSnapshot
    settings: SessionSettings
    slots: threading.Semaphore
    cancel: threading.Event
    _started_s: float = field(init=False, default=0.0)

    @property
    def _timeout_s(self) -> float:
        return min(self.settings.statement_timeout_s or TIMEOUT_S, TIMEOUT_S)

    def infer_parameter_types(self) -> dict[str, int]:
        """Return `parameter_types` with those of the missing ones that follow from their places in the query."""
        context = self._build_context()
        with self._hold_slot(), _translate_interruptions(self._timeout_s):
            self._check_tree_size()
            if not is_catalog_query(self.sql):
                infer_open_parameters(context)
        return context.parameter_types

    def describe(self) -> pa.Schema:
        """Return the schema of the result without running the query."""
        with self._hold_slot(), _translate_interruptions(self._timeout_s):
            source, sql, parameters = self._prepare()
            return source.describe(sql, parameters, **self._get_options())

    def start(self) -> Cursor:
        """Start the query. The caller must close the cursor."""
        with ExitStack() as resources, _translate_interruptions(self._timeout_s):
            resources.enter_context(self._hold_slot())
            source, sql, parameters = self._prepare()
            note = self._explain_expired(sql, parameters) if source is self.snapshot else ""
            stream = source.stream(sql, parameters, batch_rows=BATCH_ROWS, **self._get_options())
            result = resources.enter_context(stream)
            cursor = Cursor(result.schema, split_for_text(result), resources.pop_all(), self._timeout_s)
            cursor.note = note
            return cursor

    def _explain_expired(self, sql: str, parameters: Mapping[str, object]) -> str:
        return explain_expired(self.snapshot, sql, parameters, QueryLimits(**self._get_options()))

    def _prepare(self) -> tuple[InternalSnapshot | CatalogDatabase, str, Mapping[str, object]]:
        """Return what runs the query, and the SQL and the parameters to give it."""
        self._check_tree_size()

        dialect = self.settings.dialect
        if not is_catalog_query(self.sql):
            return self.snapshot, *rewrite_query(self._build_context(), dialect)
        values = self.settings.values
        user = values["session_authorization"]
        catalog = CatalogDatabase(self.snapshot, user, values, dialect.schema, self.settings.reset_values)
        return catalog, self.sql, self.parameters

    def _check_tree_size(self) -> None:
        check_tree_size(self.sql, QueryLimits(self._timeout_s, cancel=self.cancel))
        self._started_s = time.monotonic()  # The check may have had to start a query process.

    def _build_context(self) -> Context:
        def describe(sql: str, parameters: Mapping[str, object]) -> pa.Schema:
            return self.snapshot.describe(sql, parameters, **self._get_options())

        types = dict(self.parameter_types)
        return Context(self.sql, self.settings.timezone, self.parameters, types, describe, self._check_limits)

    def _check_limits(self) -> float:
        """Return the time that is left. Raise PostgresError if there is none, or if the query was cancelled."""
        if self.cancel.is_set():
            raise _build_cancel_error()
        remaining_s = self._started_s + self._timeout_s - time.monotonic()
        if remaining_s <= 0:
            raise _build_timeout_error(self._timeout_s)
        return remaining_s

    def _get_options(self) -> dict[str, Any]:
        return {
            "timeout_s": self._check_limits(),
            "memory_bytes": MEMORY_BYTES,
            "timezone": self.settings.timezone,
            "cancel": self.cancel,
            "is_confined": True,
        }

    @contextmanager
    def _hold_slot(self) -> Iterator[None]:
        deadline_s = time.monotonic() + self._timeout_s
        while not self.slots.acquire(timeout=_SLOT_POLL_S):
            if self.cancel.is_set():
                raise _build_cancel_error()
            if time.monotonic() > deadline_s:
                raise PostgresError("53000", "too many other queries are running; try again in a moment")
        self._started_s = time.monotonic()
        try:
            yield
        finally:
            self.slots.release()


@contextmanager
def _translate_interruptions(timeout_s: float) -> Iterator[None]:
    """Use PostgreSQL's messages, because the lake's recommend options that a client does not have."""
    try:
        yield
    except QueryCancelledError:
        raise _build_cancel_error() from None
    except QueryTimeoutError:
        raise _build_timeout_error(timeout_s) from None


def _build_cancel_error() -> PostgresError:
    return PostgresError("57014", "canceling statement due to user request")


def _build_timeout_error(timeout_s: float) -> PostgresError:
    return PostgresError(
        "57014",
        f"canceling statement due to statement timeout: running it and reading its rows took longer than "
        f"{timeout_s:g} s; filter by device and time, or aggregate",
    )
