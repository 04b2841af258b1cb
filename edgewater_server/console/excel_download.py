"""Write the result of a console query as an Excel workbook.

Limits: those of `query_api.py` for the query, CELLS_MAX cells, and one workbook at a time.
"""

from __future__ import annotations

import tempfile
import threading
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from typing import IO

import pyarrow as pa

from edgewater.errors import RejectError, RetryError
from lake.internal_snapshot import InternalSnapshot
from lake.query.excel_output import write_excel

from .query_api import stream_query

__all__ = ["MEDIA_TYPE", "query_to_excel"]

MEDIA_TYPE = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"
CELLS_MAX = 5_000_000
"""Writing this many takes a minute or two, during which the browser and any proxy wait for the first byte."""

_excel_slot = threading.Lock()


def query_to_excel(snapshot: InternalSnapshot, sql: str) -> IO[bytes]:
    """Return a temporary Excel workbook with all rows, which is deleted when it is closed.

    Raise RejectError if the result is too large, and RetryError if another workbook is being written.
    """
    if not _excel_slot.acquire(blocking=False):
        raise RetryError("another Excel download is being written; try again in a minute, or download CSV")
    with ExitStack() as cleanup, ExitStack() as on_error, ExitStack() as query:
        cleanup.callback(_excel_slot.release)
        output = on_error.enter_context(tempfile.TemporaryFile())
        result = query.enter_context(stream_query(snapshot, sql))

        def read_batches() -> Iterator[pa.RecordBatch]:
            yield from _enforce_cell_limit(result)
            query.close()  # Other queries can have the slot while the cells are written.

        write_excel(result.schema, read_batches(), output)
        output.seek(0)
        on_error.pop_all()
        return output


def _enforce_cell_limit(result: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    cells = 0
    for batch in result:
        cells += batch.num_rows * batch.num_columns
        if cells > CELLS_MAX:
            raise RejectError(
                f"the result has more than {CELLS_MAX:,} cells, too many for an Excel download; select fewer "
                "rows or columns, download CSV, or use `edgewater query --output FILE.xlsx`"
            )
        yield batch
