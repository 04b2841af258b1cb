"""Run a query or a scan, and say which stored table has made it fail.

Queries compute the pending results of stored tables themselves (see `derived/merging.py`), so an impossible value fails
in the reader's query. DuckDB's error names neither the table nor the device.

Guarantees: a query that works runs no probe. The search for the device gets what is left of the query's time limit.
"""

import time
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING

import pyarrow as pa

from edgewater.errors import RejectError
from lake.query.engine import QueryLimits, ResultStream, stream_query
from lake.query.query_sequence import PreparedQuery, run_sequence, stream_sequence

if TYPE_CHECKING:
    from lake.snapshots.merged_table import MergedTable


class SnapshotRead:
    """One query or scan, whose result is the results of `queries` in turn."""

    def __init__(
        self,
        queries: list[PreparedQuery],
        limits: QueryLimits,
        find_merged_tables: Callable[[Collection[str]], list[MergedTable]],
    ) -> None:
        self._queries = queries
        self._limits = limits
        self._find_merged_tables = find_merged_tables
        self._started_s = time.monotonic() if limits.started_s is None else limits.started_s

    def read_all(self) -> pa.Table:
        """Return the complete result."""
        with self._explain_failure():
            return run_sequence(self._queries, self._limits)

    @contextmanager
    def stream(self, batch_rows: int) -> Iterator[ResultStream]:
        """Provide the result in batches."""
        if len(self._queries) == 1:
            stream = stream_query(*self._queries[0], batch_rows=batch_rows, keep=True)
        else:
            stream = stream_sequence(self._queries, batch_rows)

        with ExitStack() as resources:
            with self._explain_failure():
                result = resources.enter_context(stream)

            def read_batch() -> pa.RecordBatch | None:
                with self._explain_failure():
                    return None if result.is_exhausted else next(iter(result), None)

            yield ResultStream(result.schema, read_batch)

    @contextmanager
    def _explain_failure(self) -> Iterator[None]:
        try:
            yield
        except RejectError as error:
            from lake.query.errors import QueryValueError, summarize_error  # Imported late, since most queries succeed.

            if isinstance(error, QueryValueError) and (failure := self._find_failure()):
                # The query may have a fault of its own, so its error stays.
                raise QueryValueError(f"{failure}\n{summarize_error(str(error))}") from None
            raise

    def _find_failure(self) -> str:
        """Return why the first of the stored tables that this read computes fails, or "" if none does."""
        limits = replace(self._limits, started_s=self._started_s)
        views = {relation.name for query in self._queries for relation in query.relations if relation.select}
        for table in self._find_merged_tables(views):
            if table.find_failure is not None and (failure := table.find_failure(limits)):
                return failure
        return ""
