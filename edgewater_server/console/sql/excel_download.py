"""Write the result of a console query as an Excel workbook.

Limits: those of `query_api.py` for the query, CELLS_MAX cells, TEXT_BYTES_MAX, and one workbook at a time.
"""

from __future__ import annotations

import tempfile
import threading
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from typing import IO

import pyarrow as pa

from edgewater.errors import RejectError, RetryError
from edgewater.system.files.temporary_files import choose_large_files_folder
from lake.internal_snapshot import InternalSnapshot
from lake.output.excel_output import write_excel
from lake.query.batch_sizes import estimate_text_bytes, split_for_text

from .query_api import stream_query

__all__ = ["MEDIA_TYPE", "query_to_excel"]

MEDIA_TYPE = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"
CELLS_MAX = 5_000_000
"""Writing this many takes a minute or two, during which the browser and any proxy wait for the first byte."""
TEXT_BYTES_MAX = 4_000_000_000
"""This estimate corresponds to 500 MB of text. The rows wait in the temporary folder, which may be in memory."""
_ADVICE = "select fewer rows or columns, download CSV, or use `edgewater query --output FILE.xlsx`"

_excel_slot = threading.Lock()


def query_to_excel(snapshot: InternalSnapshot, sql: str, advice: str = _ADVICE) -> IO[bytes]:
    """Return a temporary Excel workbook with all rows, which is deleted when it is closed.

    Raise RejectError if the result is too large, and RetryError if another workbook is being written.
    """
    if not _excel_slot.acquire(blocking=False):
        raise RetryError("another Excel download is being written; try again in a minute, or download CSV")
    with ExitStack() as cleanup, ExitStack() as on_error, ExitStack() as query:
        cleanup.callback(_excel_slot.release)
        output = on_error.enter_context(tempfile.TemporaryFile(dir=choose_large_files_folder()))
        result = query.enter_context(stream_query(snapshot, sql))

        def read_batches() -> Iterator[pa.RecordBatch]:
            yield from _enforce_limits(result, advice)
            query.close()  # Other queries can have the slot while the cells are written.

        write_excel(result.schema, read_batches(), output)
        output.seek(0)
        on_error.pop_all()
        return output


def _enforce_limits(result: Iterable[pa.RecordBatch], advice: str) -> Iterator[pa.RecordBatch]:
    cells = 0
    text_bytes = 0
    for batch in split_for_text(result):
        cells += batch.num_rows * batch.num_columns
        if cells > CELLS_MAX:
            raise RejectError(f"the result has more than {CELLS_MAX:,} cells, too many for an Excel download; {advice}")

        text_bytes += estimate_text_bytes(batch)
        if text_bytes > TEXT_BYTES_MAX:
            raise RejectError(f"the result has too much text for an Excel download; {advice}")
        yield batch
