"""Answer a query from the last good results of a stored table whose pending results cannot be computed.

Queries compute the pending results themselves (see `derived/merging.py`), so they meet an impossible value before a
refresh has recorded it. Such a query is repeated once, with the stored rows of the tables that fail.

Guarantees: both attempts share one time limit. A query that works runs no probe, and the snapshot does not change.

Limits: only an error that a value causes is retried. A stream is read ahead as in `query/attempts.py`, and a later
error reaches its reader.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Generic, Protocol, Self, TypeVar

import pyarrow as pa

from edgewater.errors import RejectError
from lake.query.engine import QueryLimits, ResultStream, stream_query
from lake.query.query_sequence import PreparedQuery, run_sequence, stream_sequence

if TYPE_CHECKING:
    from lake.snapshots.merged_table import MergedTable

__all__ = ["SnapshotRead"]


class _MergingSnapshot(Protocol):
    def find_merged_tables(self, names: Collection[str]) -> list[MergedTable]: ...

    def with_probed_merges(self, limits: QueryLimits) -> Self: ...


S = TypeVar("S", bound=_MergingSnapshot)
T = TypeVar("T")


class SnapshotRead(Generic[S]):
    """One query or scan. `prepare` returns the queries whose results in turn are its result."""

    def __init__(
        self, snapshot: S, limits: QueryLimits, prepare: Callable[[S, QueryLimits], list[PreparedQuery]]
    ) -> None:
        self._snapshot = snapshot
        self._limits = limits
        self._prepare = prepare
        self._started_s = time.monotonic() if limits.started_s is None else limits.started_s
        self._queries = prepare(snapshot, limits)

    def read_all(self) -> pa.Table:
        """Return the complete result."""
        return self._attempt(partial(run_sequence, limits=self._limits))

    def stream(self, batch_rows: int) -> AbstractContextManager[ResultStream]:
        """Return a context that provides the result in batches."""
        if not self._list_recomputed(self._snapshot):
            return _open_stream(self._queries, batch_rows)
        return self._stream_after_reading_ahead(batch_rows)

    @contextmanager
    def _stream_after_reading_ahead(self, batch_rows: int) -> Iterator[ResultStream]:
        resources, result = self._attempt(partial(_start_stream, batch_rows=batch_rows))
        with resources:
            yield result

    def _attempt(self, run: Callable[[list[PreparedQuery]], T]) -> T:
        try:
            return run(self._queries)
        except RejectError as error:
            queries = self._prepare_retry(error)
            if not queries:
                raise
        return run(queries)

    def _prepare_retry(self, error: RejectError) -> list[PreparedQuery]:
        """Return the queries with the stored rows of the failing tables, or none if no such table caused `error`."""
        from lake.query.errors import QueryValueError  # Imported late, since most queries succeed.

        if not isinstance(error, QueryValueError):
            return []

        limits = replace(self._limits, started_s=self._started_s)
        probed = self._snapshot.with_probed_merges(limits)
        if self._list_recomputed(probed) == self._list_recomputed(self._snapshot):
            return []
        return self._prepare(probed, limits)

    def _list_recomputed(self, snapshot: S) -> set[str]:
        """Return the stored tables of this read whose pending results are computed in `snapshot`."""
        views = {relation.name for query in self._queries for relation in query.relations if relation.select}
        if not views:
            return set()
        return {table.entry.name for table in snapshot.find_merged_tables(views) if table.recomputed}


def _open_stream(queries: list[PreparedQuery], batch_rows: int) -> AbstractContextManager[ResultStream]:
    if len(queries) == 1:
        return stream_query(*queries[0], batch_rows=batch_rows, keep=True)
    return stream_sequence(queries, batch_rows)


def _start_stream(queries: list[PreparedQuery], batch_rows: int) -> tuple[ExitStack, ResultStream]:
    """Open a stream and read its first batches, so that their errors come before the reader has seen a row."""
    from lake.query.attempts import read_ahead

    with ExitStack() as resources:
        result = resources.enter_context(_open_stream(queries, batch_rows))
        ahead, _ = read_ahead(iter(result))

        def read_batch() -> pa.RecordBatch | None:
            if ahead:
                return ahead.popleft()
            return None if result.is_exhausted else next(iter(result), None)

        return resources.pop_all(), ResultStream(result.schema, read_batch)
