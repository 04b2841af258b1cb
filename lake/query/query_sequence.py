"""Run queries with the same columns one after another, and provide their rows as one result.

Only one of them runs at a time, and each has the limits that it was prepared with.
"""

from collections.abc import Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import repeat
from typing import NamedTuple

import pyarrow as pa

from edgewater.errors import RejectError
from lake.query.engine import (
    BATCH_ROWS,
    QueryLimits,
    QueryParameters,
    Relation,
    ResultStream,
    read_all,
    run_query,
    stream_query,
)


class PreparedQuery(NamedTuple):
    """The arguments with which the engine runs a query, in the order of `run_query()`."""

    relations: list[Relation]
    sql: str
    parameters: QueryParameters | None
    limits: QueryLimits


def run_sequence(queries: Sequence[PreparedQuery], limits: QueryLimits) -> pa.Table:
    """Return the rows of one or more queries. Raise LimitError if together they are too large for `limits`."""
    if len(queries) == 1:
        # Unlike a stream, this can be repeated with more memory even if its rows have no defined order.
        return run_query(*queries[0], keep=True).arrow()

    with stream_sequence(queries, BATCH_ROWS) as result:
        return read_all(result, limits)


@contextmanager
def stream_sequence(queries: Sequence[PreparedQuery], batch_rows: int) -> Iterator[ResultStream]:
    """Like `stream_query()`, for one or more queries. Each starts when the rows of the previous one have been read."""
    with closing(_generate_result(queries, batch_rows)) as items:

        def read_batch() -> pa.RecordBatch | None:
            try:
                return next(items)
            except StopIteration:
                raise RejectError("the query has failed or was closed, so it has no further rows") from None

        yield ResultStream(next(items), read_batch)


def _generate_result(queries: Sequence[PreparedQuery], batch_rows: int) -> Generator[pa.Schema | pa.RecordBatch | None]:
    """Yield the schema, the batches, and then None for ever."""
    for number, query in enumerate(queries):
        with stream_query(*query, batch_rows=batch_rows, keep=True) as result:
            if number == 0:
                yield result.schema
            yield from result
    yield from repeat(None)
