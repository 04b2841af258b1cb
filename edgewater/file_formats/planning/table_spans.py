"""Find the tables in a file or sheet that has several, each below a header of its own."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from edgewater.file_formats.reading.cell_kinds import (
    classify_cell,
    count_filled,
    is_comment,
    is_time_heading,
    is_unix_time,
)
from edgewater.file_formats.reading.number_formats import cell_shape

from .table_header import find_name_row

_HEADER_LINES_MAX = 30

_NumberedRow = tuple[int, Sequence[str]]


@dataclass(slots=True)
class TableSpan:
    """A header that names a time column, and the rows below it. A header that is merely repeated does not end it."""

    header_line: int
    names: tuple[str, ...]
    time_column: int
    first_time: str
    has_numbers: bool
    last_line: int = 0
    rows: int = 0


def find_table_spans(rows: Iterable[_NumberedRow]) -> Iterator[TableSpan]:
    """Yield each table in these pairs of a line number and its cells, once the table has ended."""
    span: TableSpan | None = None
    time_shapes: set[str] = set()
    between: deque[_NumberedRow] = deque(maxlen=_HEADER_LINES_MAX)
    for line, row in rows:
        time = row[span.time_column] if span is not None and span.time_column < len(row) else None
        # Most rows continue the table with a time of a known shape, and skip the costly classification.
        if between or time is None or cell_shape(time) not in time_shapes:
            if not count_filled(row) or is_comment(row):
                continue

            next_span = _start_span(between, row)
            if next_span is not None and (span is None or _is_another_table(span, next_span, between)):
                if span is not None:
                    yield span
                span = next_span
                time_shapes = set()
            elif span is None or not _is_timed(row, span.time_column):
                between.append((line, row))
                continue
            between.clear()
            time_shapes.add(cell_shape(row[span.time_column]))

        assert span is not None, "only a table has shapes of times"
        span.last_line = line
        span.rows += 1

    if span is not None:
        yield span


def _is_timed(row: Sequence[str], column: int) -> bool:
    kind = classify_cell(row[column]) if column < len(row) else ""
    if kind == "number":
        return is_unix_time(row[column]) or 2 * [*map(classify_cell, row)].count("number") > count_filled(row)
    return kind == "time"


def _start_span(above: Sequence[_NumberedRow], row: Sequence[str]) -> TableSpan | None:
    """Return a new table if `row` has a time below a name for it."""
    kinds = [*map(classify_cell, row)]
    columns = [index for index, kind in enumerate(kinds) if kind == "time"]
    headers = [(line, cells) for line, cells in above if len(cells) == len(row) > 1]
    if not headers:
        return None
    line, names = headers[find_name_row([cells for _, cells in headers], columns)]
    column = next((index for index in columns or range(len(row)) if is_time_heading(names[index])), None)
    if column is None or not _is_timed(row, column):
        return None
    first_time = " ".join(row[index] for index in columns or [column]) if columns else " ".join(row[column:][:5])
    return TableSpan(line, tuple(name.strip() for name in names), column, first_time, "number" in kinds)


def _is_another_table(span: TableSpan, found: TableSpan, between: Sequence[_NumberedRow]) -> bool:
    """Return True if the names differ, or if the same times begin again below a title, as for another device."""
    has_title = between[0][0] < found.header_line
    return found.names != span.names or (has_title and found.first_time == span.first_time)
