"""Read the rows of CSV and other delimited or aligned text as strings, in chunks.

A damaged line affects only itself. An unterminated quote, NUL bytes or a line truncated by a power failure do not
corrupt other rows.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from io import StringIO
from itertools import chain, islice
from pathlib import Path
from typing import Any, NamedTuple, TextIO

from edgewater import limits
from edgewater.errors import StopError
from edgewater.file_formats.plan import CHUNK_ROWS

from .arrow_cells import split_with_arrow
from .compression import DAMAGED_FILE_ERRORS, FileType
from .csv_fast_path import columns_of
from .encodings import open_text

LINE_CHARACTERS_MAX = limits.MIB
RECORD_LINES_MAX = 100
"""A quoted cell that spans more lines than this is treated as an unterminated quote."""


class Dialect(NamedTuple):
    """How lines are split into cells. `delimiter` may also be "spaces" (one or more), "wide" (two or more) or
    "aligned".
    """

    delimiter: str
    quote: str = '"'
    cuts: tuple[tuple[int, int], ...] = ()
    """For an aligned table, the start and end of each gap between columns."""
    skip_spaces: bool = False
    """Whether spaces after a delimiter are skipped, so that a quote may follow them. The fast path ignores this."""


def find_column_gaps(lines: Sequence[str]) -> tuple[tuple[int, int], ...]:
    """Return the ranges between columns in which all lines have spaces."""
    width = max(map(len, lines), default=0)
    blank = [all(position >= len(line) or line[position].isspace() for line in lines) for position in range(width)]
    edges = [position for position in range(1, width) if blank[position] != blank[position - 1]]
    if blank[:1] == [True]:
        edges = edges[1:]
    return tuple(zip(edges[::2], edges[1::2], strict=False))


def _split_aligned_line(line: str, cuts: tuple[tuple[int, int], ...]) -> list[str]:
    """Split a fixed-width line into cells. Return the line as one cell if a value runs into the next column."""
    cells = []
    begin = 0
    for start, end in cuts:
        gap = line.find(" ", start, end)
        if gap < 0 and start < len(line.rstrip()):
            return [line]
        cells.append(line[begin : gap if gap >= 0 else start].strip())
        begin = gap if gap >= 0 else end
    return [*cells, line[begin:].strip()]


class Chunk(NamedTuple):
    """A run of rows. Row i starts on line (or has the row number) `lines[i]`, counted from 1."""

    rows: list[list[str]]
    lines: Sequence[int]
    bad: list[tuple[int, str, str]]
    """The number, text and reason of each malformed line."""
    next_line: int
    columns: list[Sequence[str]] | None = None
    """The cells by column, instead of `rows`, if the fast path could split all lines."""


def _read_line_groups(text: TextIO) -> Iterator[str]:
    """Yield texts of whole lines with their endings (LF, CR LF or CR). A line that is too long is truncated."""
    rest = ""
    dropping = False
    while chunk := text.read(limits.MIB):
        if dropping:
            end = re.search(r"\r\n?|\n", chunk)
            if end is None:
                continue
            chunk = chunk[end.end() :]
            dropping = False

        data = rest + chunk
        # A CR at the very end may be the first half of a CR LF, so it waits for the next chunk.
        cut = data.rfind("\n") + 1 or data.rfind("\r", 0, -1) + 1
        if not cut and len(data) > LINE_CHARACTERS_MAX:
            yield data[:LINE_CHARACTERS_MAX] + "\n"
            rest = ""
            dropping = True
            continue

        rest = data[cut:]
        if cut:
            yield strip_byte_order_marks(data[:cut])

    if rest:
        yield strip_byte_order_marks(rest)


def strip_byte_order_marks(lines: str) -> str:
    """Remove the mark from the start of each line. A logger that reopens its file for each row writes it there."""
    return re.sub(r"(?<![^\r\n])\ufeff+", "", lines) if "\ufeff" in lines else lines


def _skip_lines(groups: Iterator[str], count: int) -> Iterator[str]:
    for group in groups:
        lines = list(_split_lines(group))
        if len(lines) > count:
            return chain(["".join(lines[count:])], groups)
        count -= len(lines)
    return groups


def _split_lines(text: str) -> Iterable[str]:
    # splitlines() is faster, but also ends a line at these characters.
    if any(mark in text for mark in "\v\f\x1c\x1d\x1e\x85\u2028\u2029"):
        return StringIO(text, newline="")
    return text.splitlines(keepends=True)


def text_chunks(
    path: Path,
    content: FileType,
    encoding: str,
    dialect: Dialect,
    after_line: int = 0,
    rows: int = CHUNK_ROWS,
    width: int = 0,
) -> Iterator[Chunk]:
    """Yield the rows after line `after_line`. If `width` is given, chunks of clean lines are returned as columns."""
    with open_text(path, content, encoding) as text:
        try:
            groups = _skip_lines(_read_line_groups(text), after_line)
            rest = ""
            number = after_line + 1
            if width and _splitter(dialect) is None:
                rest, number = yield from _leading_clean_chunks(groups, dialect, number, rows, width)
            lines = chain.from_iterable(map(_split_lines, chain([rest], groups)))
            yield from csv_chunks(lines, dialect, number, rows, width)
        except DAMAGED_FILE_ERRORS as error:
            raise StopError(f"file {path} is damaged: {error}; get a new copy") from None


def _leading_clean_chunks(
    groups: Iterator[str], dialect: Dialect, number: int, size: int, width: int
) -> Generator[Chunk, None, tuple[str, int]]:
    """Yield the same chunks as `csv_chunks` while they are clean and full, without creating a string for each line.

    Return the text that was taken from `groups` but not used, and the number of its first line.
    """
    text = ""
    count = 0
    for group in groups:
        text += group
        if "\r" in group and group.count("\r") != group.count("\r\n"):
            break  # Only lines that end with LF are counted here.

        count += group.count("\n")
        start = 0
        while count >= size:
            end = _find_end_of_lines(text, start, size, count)
            part = text[start:end]
            layout = (dialect.delimiter, dialect.quote, width)
            columns = split_with_arrow(part, size, *layout, number) or columns_of([*_split_lines(part)], *layout)
            if columns is None:
                return text[start:], number

            yield Chunk([], range(number, number + size), [], number + size, columns)
            start = end
            count -= size
            number += size
        text = text[start:]
    return text, number


def _find_end_of_lines(text: str, start: int, wanted: int, count: int) -> int:
    """Return the position after the first `wanted` of the `count` lines that follow `start`."""
    end = start + (len(text) - start) * wanted // count  # This guess is right if the lines are equally long.
    lines_counted = text.count("\n", start, end)
    while lines_counted >= wanted:
        end = text.rindex("\n", start, end)
        lines_counted = lines_counted - 1
    while lines_counted < wanted:
        end = text.index("\n", end) + 1
        lines_counted = lines_counted + 1
    return end


def csv_chunks(
    source: Iterator[str], dialect: Dialect, number: int = 1, size: int = CHUNK_ROWS, width: int = 0
) -> Iterator[Chunk]:
    """Split lines into chunks of rows. `number` is the line number of the first line."""
    split = _splitter(dialect)
    pending: list[str] = []
    while True:
        more = list(islice(source, size))
        lines = pending + more
        if not lines:
            return
        if split is not None:
            rows = [split(line) for line in lines]
            yield Chunk(rows, range(number, number + len(lines)), [], number + len(lines))
            pending = []
        elif width and (columns := _split_clean_lines(lines, dialect, width, number)) is not None:
            yield Chunk([], range(number, number + len(lines)), [], number + len(lines), columns)
            pending = []
        else:
            chunk, pending = _csv_chunk(lines, dialect, number, at_end=len(more) < size)
            yield chunk
        number += len(lines) - len(pending)


def _split_clean_lines(lines: list[str], dialect: Dialect, width: int, number: int) -> list[Sequence[str]] | None:
    layout = dialect.delimiter, dialect.quote, width
    return split_with_arrow("".join(lines), len(lines), *layout, number) or columns_of(lines, *layout)


def _splitter(dialect: Dialect) -> Callable[[str], list[str]] | None:
    if dialect.delimiter == "spaces":
        return str.split
    if dialect.delimiter == "wide":
        wide = re.compile(r" {2,}")
        return lambda line: wide.split(line.strip()) if line.strip() else []
    if dialect.delimiter == "aligned":
        return lambda line: _split_aligned_line(line, dialect.cuts) if line.strip() else []
    return None


_RULE = re.compile(r"\s*\+?--[-+]*\s*")


def _parse_csv(lines: Iterable[str], dialect: Dialect, *, strict: bool = True) -> Any:
    return csv.reader(
        lines, delimiter=dialect.delimiter, quotechar=dialect.quote, skipinitialspace=dialect.skip_spaces, strict=strict
    )


def _csv_chunk(lines: list[str], dialect: Dialect, number: int, *, at_end: bool) -> tuple[Chunk, list[str]]:
    reader = _parse_csv(lines, dialect)
    try:
        rows = list(reader)
    except csv.Error:
        rows = []
    if dialect.delimiter == "|":
        # Skip the horizontal rules in psql, mysql and Markdown tables.
        rows = [[] if len(row) == 1 and _RULE.fullmatch(row[0]) else row for row in rows]
    if len(rows) == len(lines):
        return Chunk(rows, range(number, number + len(lines)), [], number + len(lines)), []
    return _parse_irregular_chunk(lines, dialect, number, at_end=at_end)


def _parse_irregular_chunk(lines: list[str], dialect: Dialect, number: int, *, at_end: bool) -> tuple[Chunk, list[str]]:
    """Parse lines with multi-line cells or invalid CSV. Also return the lines of an unfinished last row."""
    rows: list[list[str]] = []
    starts: list[int] = []
    bad: list[tuple[int, str, str]] = []
    begin = 0
    while begin < len(lines):
        reader = _parse_csv(islice(lines, begin, None), dialect)
        base = begin
        try:
            for row in reader:
                end = base + reader.line_num
                if end - begin > RECORD_LINES_MAX:
                    raise csv.Error("a quote has no end")
                rows.append(row)
                starts.append(number + begin)
                begin = end
        except csv.Error as error:
            # The csv module has one type of error, so only its text tells that a quoted cell is still open.
            if "unexpected end of data" in str(error) and not at_end and len(lines) - begin < RECORD_LINES_MAX:
                return Chunk(rows, starts, bad, number + begin), lines[begin:]

            line = lines[begin]
            if line.count(dialect.quote) % 2 or len(line) > limits.MIB // 8:
                bad.append((number + begin, line, f"not CSV: {error}"))
            else:
                # A line such as `"21.5" ,"48"` is not strict CSV, but its meaning is clear.
                rows.append(next(_parse_csv([line], dialect, strict=False), []))
                starts.append(number + begin)
            begin += 1
    return Chunk(rows, starts, bad, number + len(lines)), []
