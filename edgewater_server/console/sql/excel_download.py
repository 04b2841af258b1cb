"""Write the result of a console query as an Excel workbook.

Limits: those of `query_api.py` for the query, CELLS_MAX cells and TEXT_BYTES_MAX. A small workbook is written at once.
Large ones take turns, because they share one core, and at most LARGE_PENDING_MAX of them are unfinished.
"""

import tempfile
import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import IO

import pyarrow as pa

from edgewater.system.files.temporary_files import choose_large_files_folder
from edgewater_server.console.busy_error import BusyError
from lake.output.excel_output import write_excel
from lake.query.batch_sizes import estimate_text_bytes, split_for_text
from lake.snapshots.internal_snapshot import InternalSnapshot

from .download_file import PLAIN_STYLE, DownloadTooLargeError, FileStyle, WorkbookTooLargeError
from .query_api import CSV_ROWS_MAX, stream_query

MEDIA_TYPE = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"
CELLS_MAX = 5_000_000
"""Writing this many takes a minute or two, during which the browser and any proxy wait for the first byte."""
TEXT_BYTES_MAX = 4_000_000_000
"""This estimate corresponds to 500 MB of text. The rows wait in the temporary folder, which may be in memory."""
SMALL_SHARE_MAX = 0.02
"""A small workbook has at most this share of both limits, and takes a second or two."""
LARGE_PENDING_MAX = 4
"""The last of these is written within the ten minutes for which the bundled configuration of nginx waits."""
_ADVICE = "select fewer rows or columns, download CSV, or use `edgewater query --output FILE.xlsx`"

_large_places = threading.BoundedSemaphore(LARGE_PENDING_MAX)
_large_turn = threading.Lock()


def query_to_excel(
    snapshot: InternalSnapshot,
    sql: str,
    advice: str = _ADVICE,
    style: FileStyle = PLAIN_STYLE,
    parameters: Mapping[str, object] | None = None,
) -> tuple[IO[bytes], str]:
    """Return a temporary Excel workbook with all rows, which is deleted when it is closed, and the result's note.

    Raise RejectError if the result is too large, and BusyError if it is large and too many others are waiting.
    """
    with ExitStack() as turn, ExitStack() as on_error, ExitStack() as query:
        output = on_error.enter_context(tempfile.TemporaryFile(dir=choose_large_files_folder()))
        result = query.enter_context(stream_query(snapshot, sql, style, parameters))

        def read_batches() -> Iterator[pa.RecordBatch]:
            has_place = False
            for batch, share in _measure_batches(result, advice):
                if share > SMALL_SHARE_MAX and not has_place:
                    turn.enter_context(_hold_large_place())
                    has_place = True
                yield batch

            query.close()  # Other queries can have the slot while this workbook waits and its cells are written.
            if has_place:
                turn.enter_context(_large_turn)

        write_excel(result.schema, read_batches(), output, for_people=style.for_people)
        output.seek(0)
        on_error.pop_all()
        return output, result.note


@contextmanager
def _hold_large_place() -> Iterator[None]:
    if not _large_places.acquire(blocking=False):
        raise BusyError("other large workbooks are being written; download CSV, or try again in a few minutes")
    try:
        yield
    finally:
        _large_places.release()


def _measure_batches(result: Iterable[pa.RecordBatch], advice: str) -> Iterator[tuple[pa.RecordBatch, float]]:
    """Yield each batch with the share of the limits that is used so far. Raise RejectError if one is exceeded."""
    rows = 0
    text_bytes = 0
    for batch in split_for_text(result):
        rows += batch.num_rows
        cells = rows * batch.num_columns
        too_large = WorkbookTooLargeError if rows <= CSV_ROWS_MAX else DownloadTooLargeError
        if cells > CELLS_MAX:
            raise too_large(f"the result has more than {CELLS_MAX:,} cells, too many for an Excel download; {advice}")

        text_bytes += estimate_text_bytes(batch)
        if text_bytes > TEXT_BYTES_MAX:
            raise too_large(f"the result has too much text for an Excel download; {advice}")
        yield batch, max(cells / CELLS_MAX, text_bytes / TEXT_BYTES_MAX)
