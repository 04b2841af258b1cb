"""Read the rows of CSV, JSON, spreadsheet and Parquet files as strings, in chunks.

A damaged line affects only itself. An unterminated quote, NUL bytes or a line truncated by a power failure do not
corrupt other rows.
"""

from __future__ import annotations

import contextlib
import csv
import functools
import importlib
import json
import re
import zipfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from io import StringIO
from itertools import chain, islice
from pathlib import Path
from typing import Any, NamedTuple, TextIO

from edgewater import limits
from edgewater.errors import StopError

from .compression import DAMAGED_FILE_ERRORS, FileType, open_text
from .csv_fast_path import columns_of

__all__ = [
    "CHUNK_ROWS",
    "Chunk",
    "Dialect",
    "csv_chunks",
    "excel_sheets",
    "extract_json_rows",
    "find_column_gaps",
    "flatten_json",
    "json_chunks",
    "parquet_chunks",
    "text_chunks",
]

CHUNK_ROWS = 8192
LINE_CHARACTERS_MAX = limits.MIB
RECORD_LINES_MAX = 100
"""A quoted cell that spans more lines than this is treated as an unterminated quote."""
JSON_VALUE_MAX = 64 * limits.MIB
KEYS_MAX = 4096
WORKBOOK_BYTES_MAX = 512 * limits.MIB
"""For comparison, ten columns of a million rows, the most rows that a sheet can have, take 310 MiB."""


class Dialect(NamedTuple):
    """How lines are split into cells. `delimiter` may also be "spaces" (one or more), "wide" (two or more) or
    "aligned".
    """

    delimiter: str
    quote: str = '"'
    cuts: tuple[tuple[int, int], ...] = ()
    """For an aligned table, the start and end of each gap between columns."""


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
    cells, begin = [], 0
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


# CSV and other delimited text


def _read_lines(text: TextIO) -> Iterator[str]:
    """Return the lines with their endings (LF, CR LF or CR). A line that is too long is truncated."""
    return chain.from_iterable(_read_line_groups(text))


def _read_line_groups(text: TextIO) -> Iterator[Iterable[str]]:
    rest, dropping = "", False
    while chunk := text.read(limits.MIB):
        if dropping:
            end = re.search(r"\r\n?|\n", chunk)
            if end is None:
                continue
            chunk = chunk[end.end() :]
            dropping = False
        data = rest + chunk
        cut = data.rfind("\n") + 1 or data.rfind("\r", 0, -1) + 1
        if not cut and len(data) > LINE_CHARACTERS_MAX:
            yield [data[:LINE_CHARACTERS_MAX] + "\n"]
            rest, dropping = "", True
            continue
        rest = data[cut:]
        if cut:
            yield StringIO(data[:cut], newline="")
    if rest:
        yield StringIO(rest, newline="")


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
            lines = _read_lines(text)
            for _ in islice(lines, after_line):
                pass
            yield from csv_chunks(lines, dialect, after_line + 1, rows, width)
        except DAMAGED_FILE_ERRORS as error:
            raise StopError(f"file {path} is damaged: {error}; get a new copy") from None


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
        elif width and (columns := columns_of(lines, dialect.delimiter, dialect.quote, width)) is not None:
            yield Chunk([], range(number, number + len(lines)), [], number + len(lines), columns)
            pending = []
        else:
            chunk, pending = _csv_chunk(lines, dialect, number, at_end=len(more) < size)
            yield chunk
        number += len(lines) - len(pending)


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


def _csv_chunk(lines: list[str], dialect: Dialect, number: int, *, at_end: bool) -> tuple[Chunk, list[str]]:
    reader = csv.reader(lines, delimiter=dialect.delimiter, quotechar=dialect.quote, strict=True)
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
    delimiter, quote = dialect.delimiter, dialect.quote
    rows: list[list[str]] = []
    starts: list[int] = []
    bad: list[tuple[int, str, str]] = []
    begin = 0
    while begin < len(lines):
        reader = csv.reader(islice(lines, begin, None), delimiter=delimiter, quotechar=quote, strict=True)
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
            if "unexpected end of data" in str(error) and not at_end and len(lines) - begin < RECORD_LINES_MAX:
                return Chunk(rows, starts, bad, number + begin), lines[begin:]
            line = lines[begin]
            if line.count(quote) % 2 or len(line) > limits.MIB // 8:
                bad.append((number + begin, line, f"not CSV: {error}"))
            else:
                # A line such as `"21.5" ,"48"` is not strict CSV, but its meaning is clear.
                rows.append(next(csv.reader([line], delimiter=delimiter, quotechar=quote), []))
                starts.append(number + begin)
            begin += 1
    return Chunk(rows, starts, bad, number + len(lines)), []


# JSON

_BETWEEN = re.compile(r"(?:[\s,\x1e\ufeff]+|(?:#|//)[^\n]*\n)*")


def json_chunks(
    path: Path, content: FileType, encoding: str, size: int = CHUNK_ROWS
) -> Iterator[tuple[list[tuple[int, Any]], int]]:
    """Yield chunks of (line, value) pairs, each with the number of its last line.

    The file may be JSON lines, one array, or concatenated objects. In an array, items are counted instead of lines. A
    line of invalid JSON is returned as a string.
    """
    values: list[tuple[int, Any]] = []
    line = 0
    names: list[str] = []
    with open_text(path, content, encoding) as text:
        try:
            for line, parsed in _json_values(text):
                value = parsed
                if isinstance(value, list):
                    if not (names or values) and all(isinstance(cell, str) and cell[:1].isalpha() for cell in value):
                        names = value
                        continue
                    value = dict(zip(names, value, strict=True)) if len(names) == len(value) else value
                # Keep the objects of one line in the same chunk, unless there are too many.
                if len(values) >= size and (line > values[-1][0] or len(values) >= 4 * CHUNK_ROWS):
                    yield values, line - 1
                    values = []
                values.append((line, value))
        except DAMAGED_FILE_ERRORS as error:
            raise StopError(f"file {path} is damaged: {error}; get a new copy") from None
    if values:
        last = values[-1][1]
        yield values, line + (last.count("\n", 0, -1) if isinstance(last, str) else 0)


def _json_values(text: TextIO) -> Iterator[tuple[int, Any]]:
    decode = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=lambda _: "").raw_decode
    data = text.read(limits.MIB)
    offset = _BETWEEN.match(data).end()  # type: ignore[union-attr]  # it matches the empty text
    in_array = data[offset : offset + 1] == "["
    offset += in_array
    at_eof = False
    line, lines_counted_to = 1, 0
    while True:
        offset = _BETWEEN.match(data, offset).end()  # type: ignore[union-attr]
        if not in_array:
            line += data.count("\n", lines_counted_to, offset)
        lines_counted_to = offset
        if offset >= len(data) or (in_array and data[offset] == "]"):
            if at_eof or (in_array and offset < len(data)):
                return
            data, offset, lines_counted_to = text.read(limits.MIB), 0, 0
            at_eof = not data
            continue
        try:
            value, end = decode(data, offset)
        except (json.JSONDecodeError, RecursionError):
            # The value may continue in the unread part of the file. In JSON lines, a broken value ends with its line.
            end_of_line = data.find("\n", offset)
            if (
                (in_array or end_of_line < 0 or data[offset] != "{")
                and not at_eof
                and len(data) - offset < JSON_VALUE_MAX
            ):
                more = text.read(max(limits.MIB, len(data) - offset))
                data, offset, lines_counted_to, at_eof = data[offset:] + more, 0, 0, not more
                continue
            if (
                not in_array
                and not at_eof
                and _continues_on_next_line(data, offset, end_of_line)
                and len(data) - offset < JSON_VALUE_MAX
            ):
                more = text.read(max(limits.MIB, len(data) - offset))
                data, offset, lines_counted_to, at_eof = data[offset:] + more, 0, 0, not more
                continue
            end = end_of_line + 1 if end_of_line >= 0 else len(data)
            yield line, data[offset:end]
            line += in_array
            offset = end
            continue
        if end == len(data) and not at_eof and not isinstance(value, (dict, list)):
            more = text.read(limits.MIB)
            data, offset, lines_counted_to, at_eof = data[offset:] + more, 0, 0, not more
            continue
        yield line, value
        line += in_array
        offset = end


def _continues_on_next_line(data: str, start: int, end: int) -> bool:
    """Return True if the object continues after its first line, as in pretty-printed JSON."""
    line = data[start:end].rstrip()
    return line.endswith(("{", "[", ","))


def extract_json_rows(value: Any) -> list[dict[str, Any]]:
    """Return the rows in a JSON value: the value itself, or the rows of a nested table plus the scalars around it."""
    if isinstance(value, list):
        return [{f"column {number}": member for number, member in enumerate(value, start=1)}]
    if not isinstance(value, dict):
        return []
    if not any(isinstance(member, (list, dict)) for member in value.values()):
        return [value]
    columns, cells = value.get("columns"), value.get("values", value.get("rows", value.get("data")))
    if isinstance(columns, list) and isinstance(cells, list) and all(isinstance(row, list) for row in cells):
        names = [str(member.get("name", member)) if isinstance(member, dict) else str(member) for member in columns]
        return [dict(zip(names, row, strict=False)) for row in cells]
    lists = {key: member for key, member in value.items() if isinstance(member, list) and member}
    scalars = {key: member for key, member in value.items() if not isinstance(member, (list, dict))}
    objects = [key for key, member in lists.items() if all(isinstance(item, dict) for item in member)]
    if len(objects) == 1:
        return [{**scalars, **row} for item in lists[objects[0]] for row in extract_json_rows(item)]
    if not objects and len(lists) > 1 and len({len(member) for member in lists.values()}) == 1:
        return [{**scalars, **dict(zip(lists, row, strict=True))} for row in zip(*lists.values(), strict=True)]
    inner = [member for member in value.values() if isinstance(member, dict) and len(extract_json_rows(member)) > 1]
    if len(inner) == 1:
        return [{**scalars, **row} for row in extract_json_rows(inner[0])]
    return [value]


def flatten_json(value: dict[str, Any], prefix: str = "") -> dict[str, str]:
    """Flatten {"boiler": {"temp": "61.5"}} to {"boiler.temp": "61.5"}."""
    flat: dict[str, str] = {}
    for key, member in value.items():
        name = prefix + key
        if isinstance(member, str):
            flat[name] = member
        elif isinstance(member, dict):
            flat.update(flatten_json(member, name + "."))
        elif isinstance(member, list):
            flat.update(flatten_json({str(index): item for index, item in enumerate(member)}, name + "."))
        else:
            flat[name] = "" if member is None else str(member).lower()
    return flat


# Spreadsheets and Parquet


def _import_optional(name: str, path: Path, file_kind: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError:
        raise StopError(
            f"{path} is {file_kind}, which needs another library: pip install 'edgewater[import]'"
        ) from None


def excel_sheets(path: Path) -> dict[str, Callable[[], Iterator[list[str]]]]:
    """Return, for each sheet's name, a function that yields its rows.

    A sheet is held in memory while it is read, so the workbook's size is limited to WORKBOOK_BYTES_MAX.
    """
    library = _import_optional("python_calamine", path, "a spreadsheet")
    _check_size(path)
    try:
        book = library.CalamineWorkbook.from_path(str(path))
    except (library.CalamineError, OSError) as error:
        raise StopError(f"{path} cannot be read as a spreadsheet: {error}") from None

    def rows(name: str) -> Iterator[list[str]]:
        try:
            sheet = book.get_sheet_by_name(name)
        except library.CalamineError as error:
            raise StopError(f"sheet {name!r} of {path} cannot be read: {error}") from None
        yield from ([] for _ in range(sheet.start[0] if sheet.start else 0))
        for row in sheet.iter_rows():
            yield [_cell_text(cell) for cell in row]

    return {name: functools.partial(rows, name) for name in book.sheet_names}


def _check_size(path: Path) -> None:
    """Reject a workbook that is too large.

    A sheet needs about twice the size of its XML in memory, and the ZIP directory gives that size in advance.
    """
    size = path.stat().st_size
    with contextlib.suppress(zipfile.BadZipFile), zipfile.ZipFile(path) as archive:
        size = sum(entry.file_size for entry in archive.infolist() if entry.filename.endswith(".xml"))
    if size > WORKBOOK_BYTES_MAX:
        raise StopError(
            f"{path} has {size / limits.MIB:,.0f} MiB of cells; the limit for a spreadsheet is "
            f"{WORKBOOK_BYTES_MAX // limits.MIB:,} MiB: save its sheets as CSV, which may be of any size"
        )


def _cell_text(cell: Any) -> str:
    if isinstance(cell, str):
        return cell
    if isinstance(cell, bool):
        return str(cell).lower()
    if isinstance(cell, float):
        return str(int(cell)) if cell.is_integer() and abs(cell) < 1e15 else repr(cell)
    return str(cell)


def parquet_chunks(path: Path, after_row: int = 0, size: int = CHUNK_ROWS) -> Iterator[tuple[int, list[list[str]]]]:
    """Yield (zero-based number of the first row, string columns). The first chunk is the header, with the number -1."""
    pa = _import_optional("pyarrow", path, "Parquet")
    pq = _import_optional("pyarrow.parquet", path, "Parquet")
    try:
        with pq.ParquetFile(path) as file:
            yield -1, [[name] for name in _flat_names(file.schema_arrow, pa)]
            batch_start = 0
            for batch in file.iter_batches(batch_size=size):
                if batch_start + batch.num_rows > after_row:
                    remaining = batch.slice(max(0, after_row - batch_start))
                    table = pa.Table.from_batches([remaining])
                    while any(pa.types.is_struct(field.type) for field in table.schema):
                        table = table.flatten()
                    yield max(batch_start, after_row), [_column_to_strings(column, pa) for column in table.columns]
                batch_start += batch.num_rows
    except (pa.ArrowException, OSError) as error:
        raise StopError(f"file {path} is damaged: {error}; get a new copy") from None


def _flat_names(schema: Any, pa: Any) -> list[str]:
    table = schema.empty_table()
    while any(pa.types.is_struct(field.type) for field in table.schema):
        table = table.flatten()
    return list(table.column_names)


def _column_to_strings(column: Any, pa: Any) -> list[str]:
    kind = column.type
    if pa.types.is_dictionary(kind):
        column = column.cast(kind.value_type)
        kind = column.type
    if pa.types.is_timestamp(kind) and kind.tz:
        # Arrow stores timestamps in UTC, whatever their zone is.
        column = column.cast(pa.timestamp(kind.unit)).cast(pa.string())
        return [text and text + "Z" for text in column.fill_null("").to_pylist()]
    try:
        texts = column.cast(pa.string())
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError):
        return ["" if value is None else str(value) for value in column.to_pylist()]
    strings: list[str] = texts.fill_null("").to_pylist()
    return strings
