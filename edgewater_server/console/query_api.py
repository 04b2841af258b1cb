"""SQL that somebody asks on a page: the guard is the lake's, and an answer takes only so much.

**Bounds**: TIMEOUT_S and MEMORY_BYTES a question, AT_ONCE of them at a time; a page has ROWS_SHOWN rows of cells with
CELL_CHARACTERS_MAX, and counts up to ROWS_COUNTED_MAX; a download has CSV_ROWS_MAX rows, or is refused.
"""

from __future__ import annotations

import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, TYPE_CHECKING, Any

import pyarrow as pa

from edgewater.errors import LimitError, RejectError, RetryError
from lake.query.output_formats import cells, is_number, write_csv
from lake.snapshot import Snapshot

from .query_chart import AnswerChart

if TYPE_CHECKING:
    from lake.query.engine import Answer

__all__ = ["answered", "answering", "as_csv"]

AT_ONCE = 2
TIMEOUT_S = 30.0
MEMORY_BYTES = 500_000_000
ROWS_SHOWN = 100
ROWS_COUNTED_MAX = 100_000
CSV_ROWS_MAX = 1_000_000
CELL_CHARACTERS_MAX = 1000
SQL_CHARACTERS_MAX = 100_000
BATCH_ROWS = 2048


_places = threading.BoundedSemaphore(AT_ONCE)


@contextmanager
def answering(snapshot: Snapshot, sql: str) -> Iterator[Answer]:
    """The answer to a question, batch by batch, within the bounds of time, memory and number."""
    if len(sql) > SQL_CHARACTERS_MAX:
        raise LimitError("the question's length", len(sql), SQL_CHARACTERS_MAX, "ask it with `edgewater query`")
    if not _places.acquire(timeout=TIMEOUT_S):
        raise RetryError(f"{AT_ONCE} other questions are being answered; ask again in a moment")
    try:
        with snapshot.stream(sql, timeout_s=TIMEOUT_S, memory_bytes=MEMORY_BYTES, batch_rows=BATCH_ROWS) as answer:
            yield answer
    finally:
        _places.release()


def answered(snapshot: Snapshot, sql: str) -> dict[str, Any]:
    """The first rows, as text, how many there are, and the chart of it."""
    began_s, kept, rows = time.monotonic(), list[pa.RecordBatch](), 0
    with answering(snapshot, sql) as answer:
        chart = AnswerChart(answer.schema)
        for batch in answer:
            if rows < ROWS_SHOWN:
                kept.append(batch.slice(0, ROWS_SHOWN - rows))
            chart.add(batch)
            rows += batch.num_rows
            if rows > ROWS_COUNTED_MAX:
                break
        shown = pa.Table.from_batches(kept, answer.schema)
    return {
        "columns": [{"name": field.name, "number": is_number(field.type)} for field in shown.schema],
        "rows": [[_cut(cell) for cell in row] for row in cells(shown)],
        "chart": chart.found(),
        "count": min(rows, ROWS_COUNTED_MAX),
        "more": rows > ROWS_COUNTED_MAX,
        "seconds": time.monotonic() - began_s,
        "transaction": snapshot.transaction,
    }


def as_csv(snapshot: Snapshot, sql: str) -> IO[str]:
    """All rows, in a file that goes when it is closed; text in it is no formula. RejectError: too many."""
    output = tempfile.TemporaryFile("w+", encoding="utf-8", newline="")  # noqa: SIM115 - the caller closes it
    try:
        with answering(snapshot, sql) as answer:
            write_csv(answer.schema, _few(answer), output, spreadsheet=True)
        output.seek(0)
    except BaseException:
        output.close()
        raise
    return output


def _few(answer: Answer) -> Iterator[pa.RecordBatch]:
    rows = 0
    for batch in answer:
        rows += batch.num_rows
        if rows > CSV_ROWS_MAX:
            raise RejectError(
                f"the answer has more than {CSV_ROWS_MAX:,} rows, too many for a download; write it with `edgewater "
                "query --output FILE.csv`, which has no such limit"
            )
        yield batch


def _cut(cell: str) -> str:
    return cell if len(cell) <= CELL_CHARACTERS_MAX else cell[:CELL_CHARACTERS_MAX] + "…"
