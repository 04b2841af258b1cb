"""Send a query to a query process, and read its result.

Guarantees: a process is reused only after its request has ended. One that ignores a cancel or its time limit for
`GRACE_S` is killed, and so is a large attempt that exhausts a small machine. Whatever happens to a process, only its
own query fails, and never with a result that looks whole.
"""

import logging
import math
import signal
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace

import msgspec
import pyarrow as pa

from edgewater.errors import EdgewaterError, RejectError, RetryError
from edgewater.protocol.decoding_types import prepare_type
from lake.query.errors import QueryCancelledError, QueryTooLargeError, build_timeout_error
from lake.query.limits import QueryLimits
from lake.query.memory_budget import is_memory_exhausted
from lake.query.parameters import encode_parameters
from lake.query.relations import Relation
from lake.query.remote_messages import decode_error
from lake.query.statement import QueryParameters
from lake.stores.small_files import list_cached_lakes

from .channel import FrameKind
from .memory_limit import OUT_OF_MEMORY_STATUS, PROCESS_BYTES_MAX
from .messages import End, Query, Request, SentRelation, encode_limits
from .pool import query_processes

GRACE_S = 1.0
START_TIMEOUT_S = 60.0
_OUT_OF_MEMORY_WORDS = ("bad_alloc", "Out of Memory", "allocate memory")

_log = logging.getLogger("edgewater.query")
_checked_queries: deque[str] = deque(maxlen=64)


@contextmanager
def stream_confined_query(
    relations: Sequence[Relation],
    sql: str,
    parameters: QueryParameters | None,
    limits: QueryLimits,
    *,
    batch_rows: int,
    keep: bool,
    schema_only: bool,
) -> Iterator[tuple[pa.Schema, Callable[[], pa.RecordBatch | None]]]:
    """Run `stream_query()` in a query process. Provide the schema, and a function that reads the next batch."""
    sent_relations = [SentRelation.encode(relation) for relation in relations]
    query = Query(sent_relations, encode_parameters(parameters), batch_rows, keep, schema_only, list_cached_lakes())

    with closing(_Exchange(relations, limits)) as exchange:
        exchange.start(sql, query)
        yield pa.ipc.open_stream(exchange.receive_rows()).schema, exchange.read_batch


def check_tree_size(sql: str, limits: QueryLimits) -> None:
    """Parse `sql` in a query process. Raise RejectError if the service cannot afford to parse it too.

    DuckDB's parser copies some operands, so the tree of 1,000 characters of nested CASE takes gigabytes.
    """
    if sql in _checked_queries:
        return

    with closing(_Exchange([], limits)) as exchange:
        exchange.start(sql, None)
        exchange.receive_rows()
    _checked_queries.append(sql)


class _Exchange:
    """One request to a query process, and its answer."""

    def __init__(self, relations: Sequence[Relation], limits: QueryLimits) -> None:
        self._list_names = next((relation.names for relation in relations if relation.names is not None), tuple)
        self._limits = limits
        self._kill_at_s = math.inf
        self._can_stop = False
        """Whether the request is running, and the channel is between two frames."""
        self._is_complete = False
        self._is_reusable = False
        self._process = query_processes.acquire()

    def start(self, sql: str, query: Query | None) -> None:
        started_s = self._limits.started_s or time.monotonic()
        if not self._process.is_ready:
            started_s += self._wait_until_ready()  # The time limit is for the query alone.
        self._limits = replace(self._limits, started_s=started_s)

        try:
            request = msgspec.msgpack.encode(Request(sql, encode_limits(self._limits), query))
        except UnicodeEncodeError as error:
            raise RejectError(f"the query or a parameter is not valid Unicode: {error.reason}") from None
        self._send(FrameKind.REQUEST, request)

    def read_batch(self) -> pa.RecordBatch | None:
        """Return the next batch of the result, or None after the last."""
        if self._is_complete:
            return None
        if not self._can_stop:
            raise RejectError("the query has failed or was closed, so it has no further rows")

        payload = self.receive_rows()
        if payload is None:
            self._is_complete = True
            return None

        batch = pa.ipc.open_stream(payload).read_next_batch()
        batch.validate()
        return batch

    def receive_rows(self) -> bytearray | None:
        """Return the next payload with rows, or None at the end of the request. Raise the query's error."""
        kind, payload = self._receive()
        if kind is FrameKind.END and (error := self._finish(payload)):
            raise error
        if interruption := self._find_interruption():
            raise interruption
        return payload if kind is FrameKind.ROWS else None

    def close(self) -> None:
        """Stop the request if it is still running. Then release the process, or kill it."""
        try:
            # The caller wants no more of this query, and so does not want its errors either.
            with suppress(EdgewaterError):
                while self._can_stop:
                    self._can_stop = False
                    self._stop()
                    kind, payload = self._receive()
                    if kind is FrameKind.END:
                        self._finish(payload)
        finally:
            if self._is_reusable:
                query_processes.release(self._process)
            else:
                self._process.close()

    def _wait_until_ready(self) -> float:
        """Wait for a new process, and return how long that took."""
        started_s = time.monotonic()

        def check_limits() -> None:
            if self._is_cancelled:
                raise QueryCancelledError("the query was cancelled")
            if time.monotonic() - started_s > START_TIMEOUT_S:
                raise RetryError(f"the process for the query did not start in {START_TIMEOUT_S:g} s; try again")

        with self._explain_exit():
            self._process.channel.receive(check_limits)
        self._process.is_ready = True
        return time.monotonic() - started_s

    def _send(self, kind: FrameKind, payload: bytes) -> None:
        def check_limits() -> None:
            if interruption := self._find_interruption():
                raise interruption

        with self._explain_exit():
            self._process.channel.send(kind, payload, check_limits)

    def _receive(self) -> tuple[FrameKind, bytearray]:
        def check_limits() -> None:
            if is_memory_exhausted(self._limits):
                raise RetryError(
                    "the server has too little free memory for this query; choose a shorter range or fewer devices, "
                    "read readings_1h, or give the server more memory"
                )
            if self._kill_at_s < math.inf or self._find_interruption():
                self._stop()

        self._can_stop = False
        while True:
            with self._explain_exit():
                kind, payload = self._process.channel.receive(check_limits)
            if kind is not FrameKind.NAMES:
                self._can_stop = kind is FrameKind.ROWS
                return kind, payload
            self._send(FrameKind.NAMES, msgspec.msgpack.encode(list(self._list_names())))

    def _finish(self, payload: bytearray) -> EdgewaterError | None:
        """Record the end of the request, and return its error."""
        end = msgspec.msgpack.decode(payload, type=prepare_type(End))
        self._is_reusable = end.is_reusable

        error = decode_error(end.error) if end.error else None
        if error is not None and end.cause:
            error.__cause__ = RuntimeError(end.cause)
        return error

    def _stop(self) -> None:
        """Ask the process to stop. Raise an error if it was asked more than `GRACE_S` ago."""
        if time.monotonic() > self._kill_at_s:
            raise self._find_interruption() or QueryCancelledError("the query was cancelled")

        if self._kill_at_s == math.inf:
            self._kill_at_s = time.monotonic() + GRACE_S
            # The process watches the time itself, and knows whether an outage of the store is to blame.
            if self._limits.remaining_s != 0:
                self._send(FrameKind.CANCEL, b"")

    @property
    def _is_cancelled(self) -> bool:
        return self._limits.cancel is not None and self._limits.cancel.is_set()

    def _find_interruption(self) -> EdgewaterError | None:
        if self._is_cancelled:
            return QueryCancelledError("the query was cancelled")
        if self._limits.remaining_s == 0:
            return build_timeout_error(self._limits)
        return None

    @contextmanager
    def _explain_exit(self) -> Iterator[None]:
        try:
            yield
        except ConnectionError as error:
            raise self._find_interruption() or _build_exit_error(*self._process.collect_exit()) from error


def _build_exit_error(status: int, output: str) -> EdgewaterError:
    if status == OUT_OF_MEMORY_STATUS or any(words in output for words in _OUT_OF_MEMORY_WORDS):
        return QueryTooLargeError(
            f"the query needs more memory than allowed: its process may take {PROCESS_BYTES_MAX / 1e6:,.0f} MB; "
            "select fewer or shorter values, or run `edgewater query` on the server"
        )

    _log.warning("a query process ended with status %d: %s", status, output or "it printed nothing")
    if -status in (signal.SIGKILL, signal.SIGTERM):
        return RetryError("the query's process was killed, perhaps for lack of memory; try again, or query less")
    return RejectError(f"the query failed: its process ended with status {status}; see the console's log")
