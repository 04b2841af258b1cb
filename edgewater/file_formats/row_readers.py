"""The rows of a file as lists of texts, in chunks, whatever its format.

A damaged line costs itself: a quote that finds no end, NUL bytes or a line cut by a power failure spoil no other row.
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

from .compression import DAMAGED, Content, text_of
from .csv_fast_path import columns_of

__all__ = [
    "CHUNK_ROWS",
    "Chunk",
    "Dialect",
    "csv_chunks",
    "cuts_of",
    "excel_sheets",
    "flattened",
    "json_chunks",
    "parquet_chunks",
    "rows_of",
    "text_chunks",
]

CHUNK_ROWS = 8192
LINE_CHARACTERS_MAX = limits.MIB
RECORD_LINES_MAX = 100
"""A quoted cell that goes on over more lines was never meant to."""
JSON_VALUE_MAX = 64 * limits.MIB
KEYS_MAX = 4096
WORKBOOK_BYTES_MAX = 512 * limits.MIB
"""Ten columns of a million rows, which is all that a sheet may have, are 310 MiB."""


class Dialect(NamedTuple):
    """How lines become cells. `delimiter` may be "spaces" (any number of them), "wide" (two or more) or "aligned"."""

    delimiter: str
    quote: str = '"'
    cuts: tuple[tuple[int, int], ...] = ()
    """Where no line of an aligned table has anything but spaces: begin and end."""


def cuts_of(lines: Sequence[str]) -> tuple[tuple[int, int], ...]:
    """Where all of the lines have spaces, between two columns."""
    width = max(map(len, lines), default=0)
    blank = [all(at >= len(line) or line[at].isspace() for line in lines) for at in range(width)]
    edges = [at for at in range(1, width) if blank[at] != blank[at - 1]]
    if blank[:1] == [True]:
        edges = edges[1:]
    return tuple(zip(edges[::2], edges[1::2], strict=False))


def _aligned(line: str, cuts: tuple[tuple[int, int], ...]) -> list[str]:
    """The cells of an aligned line; the whole line where a cell reaches into the next column."""
    found, begin = [], 0
    for start, end in cuts:
        gap = line.find(" ", start, end)
        if gap < 0 and start < len(line.rstrip()):
            return [line]
        found.append(line[begin : gap if gap >= 0 else start].strip())
        begin = gap if gap >= 0 else end
    return [*found, line[begin:].strip()]


class Chunk(NamedTuple):
    """Some rows in order; row i begins in line `lines[i]` (or is the row of that number), from 1."""

    rows: list[list[str]]
    lines: Sequence[int]
    bad: list[tuple[int, str, str]]
    """Lines that are no rows: number, text, reason."""
    next_line: int
    columns: list[Sequence[str]] | None = None
    """In place of `rows`, where all lines are clean."""


# -- text ----------------------------------------------------------------------------------------------------------


def _lines(text: TextIO) -> Iterator[str]:
    """Lines with their ends, LF, CR LF or CR; of one that is too long, its beginning."""
    return chain.from_iterable(_pieces(text))


def _pieces(text: TextIO) -> Iterator[Iterable[str]]:
    rest, dropping = "", False
    while piece := text.read(limits.MIB):
        if dropping:
            end = re.search(r"\r\n?|\n", piece)
            if end is None:
                continue
            piece = piece[end.end() :]
            dropping = False
        data = rest + piece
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
    content: Content,
    encoding: str,
    dialect: Dialect,
    after_line: int = 0,
    rows: int = CHUNK_ROWS,
    width: int = 0,
) -> Iterator[Chunk]:
    """The rows of a text file behind a line; as columns where `width` is given and all lines of a chunk are clean."""
    with text_of(path, content, encoding) as text:
        try:
            lines = _lines(text)
            for _ in islice(lines, after_line):
                pass
            yield from csv_chunks(lines, dialect, after_line + 1, rows, width)
        except DAMAGED as error:
            raise StopError(f"file {path} is damaged: {error}; get it anew") from None


def csv_chunks(
    source: Iterator[str], dialect: Dialect, number: int = 1, size: int = CHUNK_ROWS, width: int = 0
) -> Iterator[Chunk]:
    """Rows of lines, the first of which has this number."""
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
        return lambda line: _aligned(line, dialect.cuts) if line.strip() else []
    return None


_RULE = re.compile(r"\s*\+?--[-+]*\s*")


def _csv_chunk(lines: list[str], dialect: Dialect, number: int, *, at_end: bool) -> tuple[Chunk, list[str]]:
    reader = csv.reader(lines, delimiter=dialect.delimiter, quotechar=dialect.quote, strict=True)
    try:
        rows = list(reader)
    except csv.Error:
        rows = []
    if dialect.delimiter == "|":
        # As psql, mysql and Markdown rule their tables.
        rows = [[] if len(row) == 1 and _RULE.fullmatch(row[0]) else row for row in rows]
    if len(rows) == len(lines):
        return Chunk(rows, range(number, number + len(lines)), [], number + len(lines)), []
    return _careful_chunk(lines, dialect, number, at_end=at_end)


def _careful_chunk(lines: list[str], dialect: Dialect, number: int, *, at_end: bool) -> tuple[Chunk, list[str]]:
    """Where cells go on over lines, or a line is no CSV."""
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
                # As `"21.5" ,"48"`: odd, and clear.
                rows.append(next(csv.reader([line], delimiter=delimiter, quotechar=quote), []))
                starts.append(number + begin)
            begin += 1
    return Chunk(rows, starts, bad, number + len(lines)), []


# -- JSON ----------------------------------------------------------------------------------------------------------

_BETWEEN = re.compile(r"(?:[\s,\x1e\ufeff]+|(?:#|//)[^\n]*\n)*")


def json_chunks(
    path: Path, content: Content, encoding: str, size: int = CHUNK_ROWS
) -> Iterator[tuple[list[tuple[int, Any]], int]]:
    """The objects of a file of JSON lines, of one array, or of objects one after another: (line, object) each, and the
    last line that they reach. In an array its items are counted instead of lines.

    What is no JSON is given as the text of its line.
    """
    found: list[tuple[int, Any]] = []
    line = 0
    names: list[str] = []
    with text_of(path, content, encoding) as text:
        try:
            for line, each in _json_values(text):
                value = each
                if isinstance(value, list):
                    if not (names or found) and all(isinstance(cell, str) and cell[:1].isalpha() for cell in value):
                        names = value
                        continue
                    value = dict(zip(names, value, strict=True)) if len(names) == len(value) else value
                # Objects of one line stay together, as long as they are not too many.
                if len(found) >= size and (line > found[-1][0] or len(found) >= 4 * CHUNK_ROWS):
                    yield found, line - 1
                    found = []
                found.append((line, value))
        except DAMAGED as error:
            raise StopError(f"file {path} is damaged: {error}; get it anew") from None
    if found:
        last = found[-1][1]
        yield found, line + (last.count("\n", 0, -1) if isinstance(last, str) else 0)


def _json_values(text: TextIO) -> Iterator[tuple[int, Any]]:
    decode = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=lambda _: "").raw_decode
    data = text.read(limits.MIB)
    at = _BETWEEN.match(data).end()  # type: ignore[union-attr]  # it matches the empty text
    array = data[at : at + 1] == "["
    at += array
    ended = False
    line, counted = 1, 0
    while True:
        at = _BETWEEN.match(data, at).end()  # type: ignore[union-attr]
        if not array:
            line += data.count("\n", counted, at)
        counted = at
        if at >= len(data) or (array and data[at] == "]"):
            if ended or (array and at < len(data)):
                return
            data, at, counted = text.read(limits.MIB), 0, 0
            ended = not data
            continue
        try:
            value, end = decode(data, at)
        except (json.JSONDecodeError, RecursionError):
            # The value may go on in what was not read yet; a broken line of JSON lines ends with its line.
            end_of_line = data.find("\n", at)
            if (array or end_of_line < 0 or data[at] != "{") and not ended and len(data) - at < JSON_VALUE_MAX:
                more = text.read(max(limits.MIB, len(data) - at))
                data, at, counted, ended = data[at:] + more, 0, 0, not more
                continue
            if not array and not ended and _open_braces(data, at, end_of_line) and len(data) - at < JSON_VALUE_MAX:
                more = text.read(max(limits.MIB, len(data) - at))
                data, at, counted, ended = data[at:] + more, 0, 0, not more
                continue
            end = end_of_line + 1 if end_of_line >= 0 else len(data)
            yield line, data[at:end]
            line += array
            at = end
            continue
        if end == len(data) and not ended and not isinstance(value, (dict, list)):
            more = text.read(limits.MIB)
            data, at, counted, ended = data[at:] + more, 0, 0, not more
            continue
        yield line, value
        line += array
        at = end


def _open_braces(data: str, at: int, end: int) -> bool:
    """Whether an object goes on behind its first line, as in JSON that is printed for people."""
    line = data[at:end].rstrip()
    return line.endswith(("{", "[", ","))


def rows_of(value: Any) -> list[dict[str, Any]]:
    """The rows that a JSON value holds: itself, or those of the table inside it, each with what stands around it."""
    if isinstance(value, list):
        return [{f"column {at}": each for at, each in enumerate(value, start=1)}]
    if not isinstance(value, dict):
        return []
    if not any(isinstance(each, (list, dict)) for each in value.values()):
        return [value]
    columns, cells = value.get("columns"), value.get("values", value.get("rows", value.get("data")))
    if isinstance(columns, list) and isinstance(cells, list) and all(isinstance(row, list) for row in cells):
        names = [str(each.get("name", each)) if isinstance(each, dict) else str(each) for each in columns]
        return [dict(zip(names, row, strict=False)) for row in cells]
    lists = {key: each for key, each in value.items() if isinstance(each, list) and each}
    around = {key: each for key, each in value.items() if not isinstance(each, (list, dict))}
    objects = [key for key, each in lists.items() if all(isinstance(item, dict) for item in each)]
    if len(objects) == 1:
        return [{**around, **row} for item in lists[objects[0]] for row in rows_of(item)]
    if not objects and len(lists) > 1 and len({len(each) for each in lists.values()}) == 1:
        return [{**around, **dict(zip(lists, row, strict=True))} for row in zip(*lists.values(), strict=True)]
    inner = [each for each in value.values() if isinstance(each, dict) and len(rows_of(each)) > 1]
    if len(inner) == 1:
        return [{**around, **row} for row in rows_of(inner[0])]
    return [value]


def flattened(value: dict[str, Any], prefix: str = "") -> dict[str, str]:
    """{"boiler": {"temp": 61.5}} as {"boiler.temp": "61.5"}."""
    found: dict[str, str] = {}
    for key, each in value.items():
        name = prefix + key
        if isinstance(each, str):
            found[name] = each
        elif isinstance(each, dict):
            found.update(flattened(each, name + "."))
        elif isinstance(each, list):
            found.update(flattened({str(at): item for at, item in enumerate(each)}, name + "."))
        else:
            found[name] = "" if each is None else str(each).lower()
    return found


# -- spreadsheets and Parquet --------------------------------------------------------------------------------------


def _library(name: str, path: Path, what: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError:
        raise StopError(f"{path} is {what}, which needs another library: pip install 'edgewater[import]'") from None


def excel_sheets(path: Path) -> dict[str, Callable[[], Iterator[list[str]]]]:
    """The sheets of a workbook: name -> its rows. One sheet is in memory while it is read, up to WORKBOOK_BYTES_MAX."""
    library = _library("python_calamine", path, "a spreadsheet")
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
    """A sheet takes about twice its XML of memory, and the ZIP that a workbook is tells that size beforehand."""
    size = path.stat().st_size
    with contextlib.suppress(zipfile.BadZipFile), zipfile.ZipFile(path) as archive:
        size = sum(each.file_size for each in archive.infolist() if each.filename.endswith(".xml"))
    if size > WORKBOOK_BYTES_MAX:
        raise StopError(
            f"{path} has {size / limits.MIB:,.0f} MiB of cells; of a spreadsheet {WORKBOOK_BYTES_MAX // limits.MIB:,} "
            "are read at most: save its sheets as CSV, which may be of any size"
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
    """Its columns as texts, in chunks: (row number of the first, from 0; columns). The first chunk is the header."""
    pa = _library("pyarrow", path, "Parquet")
    pq = _library("pyarrow.parquet", path, "Parquet")
    try:
        with pq.ParquetFile(path) as file:
            yield -1, [[name] for name in _flat_names(file.schema_arrow, pa)]
            at = 0
            for batch in file.iter_batches(batch_size=size):
                if at + batch.num_rows > after_row:
                    cut = batch.slice(max(0, after_row - at))
                    table = pa.Table.from_batches([cut])
                    while any(pa.types.is_struct(each.type) for each in table.schema):
                        table = table.flatten()
                    yield max(at, after_row), [_texts(column, pa) for column in table.columns]
                at += batch.num_rows
    except (pa.ArrowException, OSError) as error:
        raise StopError(f"file {path} is damaged: {error}; get it anew") from None


def _flat_names(schema: Any, pa: Any) -> list[str]:
    table = schema.empty_table()
    while any(pa.types.is_struct(each.type) for each in table.schema):
        table = table.flatten()
    return list(table.column_names)


def _texts(column: Any, pa: Any) -> list[str]:
    kind = column.type
    if pa.types.is_dictionary(kind):
        column = column.cast(kind.value_type)
        kind = column.type
    if pa.types.is_timestamp(kind) and kind.tz:
        # Kept in UTC, whatever zone is shown.
        column = column.cast(pa.timestamp(kind.unit)).cast(pa.string())
        return [text and text + "Z" for text in column.fill_null("").to_pylist()]
    try:
        texts = column.cast(pa.string())
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError):
        return ["" if value is None else str(value) for value in column.to_pylist()]
    found: list[str] = texts.fill_null("").to_pylist()
    return found
