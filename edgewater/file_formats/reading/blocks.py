"""Read any supported file format as blocks of string columns, so that later stages need not know the format."""

from __future__ import annotations

import bisect
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import msgspec

from edgewater.errors import StopError
from edgewater.file_formats.plan import CHUNK_ROWS, DayColumns, FilePosition, RejectedRow, TableFormat
from edgewater.text.plurals import count_of

from .arrow_cells import select_cells
from .cell_kinds import is_comment
from .compression import FileType
from .csv_rows import Chunk, Dialect, text_chunks
from .day_columns import spread_cells
from .formula_escapes import unescape_formula
from .json_rows import KEYS_MAX, json_chunks
from .json_tables import extract_json_rows, flatten_json
from .parquet_rows import parquet_chunks
from .spreadsheet_rows import excel_sheets

_BLOCK_CELLS_MAX = 2_000_000


class Block(NamedTuple):
    """A run of rows, stored by column. Cell `columns[c][r]` belongs to the row that starts on line `lines[r]`."""

    columns: list[Sequence[str]]
    lines: Sequence[int]
    bad: list[RejectedRow]
    row: int
    """The number of rows in the file up to the end of this block."""
    line: int
    """The number of lines in the file up to the end of this block."""


def blocks(
    path: Path, table: TableFormat, after: FilePosition, size: int = CHUNK_ROWS, header: list[str] | None = None
) -> Iterator[Block]:
    """Return the blocks after position `after`. If `header` is given, new JSON fields are appended to it."""
    if (day := table.day_columns) is not None:
        by_day = msgspec.structs.replace(table, header=day.header, day_columns=None)
        return (_spread(block, day) for block in blocks(path, by_day, after, max(1, size // len(day.times))))
    # A block of a very wide table has fewer rows, but as many as the detection of its columns looks at.
    size = min(size, max(1000, _BLOCK_CELLS_MAX // max(1, len(table.header))))
    source = _read_blocks(path, table, after, size, header)
    if table.escaped:
        source = map(_unescape, source)
    if table.last_line:
        source = _until_line(source, table.last_line)
    return (_without_line(block, table.total_line) for block in source) if table.total_line else source


def take_rows(block: Block, indexes: Sequence[int]) -> list[tuple[str, ...]]:
    """Return a few rows of a block."""
    return list(zip(*(select_cells(column, indexes) for column in block.columns), strict=True))


def _spread(block: Block, day: DayColumns) -> Block:
    columns, lines = spread_cells(day, block.columns, block.lines)
    return block._replace(columns=columns, lines=lines)


def _unescape(block: Block) -> Block:
    return block._replace(columns=[list(map(unescape_formula, column)) for column in block.columns])


def _until_line(source: Iterator[Block], last_line: int) -> Iterator[Block]:
    for block in source:
        if block.line <= last_line:
            yield block
            continue
        count = bisect.bisect_right(block.lines, last_line)
        bad = [row for row in block.bad if row.row <= last_line]
        row = block.row - (len(block.lines) - count) - (len(block.bad) - len(bad))
        if count or bad:
            yield Block([column[:count] for column in block.columns], block.lines[:count], bad, row, last_line)
        return


def _without_line(block: Block, line: int) -> Block:
    if line not in block.lines:
        return block
    kept = [index for index, number in enumerate(block.lines) if number != line]
    columns: list[Sequence[str]] = [[column[index] for index in kept] for column in block.columns]
    return block._replace(columns=columns, lines=[block.lines[index] for index in kept])


def _read_blocks(
    path: Path, table: TableFormat, after: FilePosition, size: int, header: list[str] | None
) -> Iterator[Block]:
    if table.format == "csv":
        start = max(after.line, table.first_line - 1)
        content = FileType("text", table.packed, table.member, table.extent)
        dialect = Dialect(table.delimiter, table.quote, table.cuts)
        width = 0 if table.comments or table.pairs else len(table.header)
        return _chunks_to_blocks(
            text_chunks(path, content, table.encoding, dialect, start, size, width), table, after.row
        )
    if table.format == "excel":
        return _chunks_to_blocks(_excel_chunks(path, table, after, size), table, after.row)
    if table.format == "parquet":
        return _parquet_blocks(path, after.row, size)
    return _json_blocks(path, table, after.row, size, header)


def _chunks_to_blocks(chunks: Iterator[Chunk], table: TableFormat, row: int) -> Iterator[Block]:
    width = len(table.header)
    for chunk in chunks:
        if chunk.columns is not None:
            row += len(chunk.lines)
            yield Block(chunk.columns, chunk.lines, [], row, chunk.next_line - 1)
            continue
        rows = chunk.rows
        lines = chunk.lines
        bad = [RejectedRow(line, text.rstrip("\r\n"), reason) for line, text, reason in chunk.bad]
        if table.comments or table.pairs or set(map(len, rows)) != {width}:
            rows, lines = _normalize_rows(chunk, table, bad)
        row += len(rows) + len(bad)
        columns: list[Sequence[str]] = list(zip(*rows, strict=True)) if rows else [()] * width
        yield Block(columns, lines, bad, row, chunk.next_line - 1)


def _normalize_rows(chunk: Chunk, table: TableFormat, bad: list[RejectedRow]) -> tuple[list[list[str]], list[int]]:
    """Return the rows, padded or trimmed to the header's width, with their line numbers.

    Blank lines, comments and the footer are skipped. Other rows of the wrong width are appended to `bad`.
    """
    width = len(table.header)
    expected_cells = 2 * width - 1 if table.pairs else width

    rows = []
    lines = []
    for row, line in zip(chunk.rows, chunk.lines, strict=True):
        size = len(row)
        if size != expected_cells:
            if not any(cell.strip() for cell in row):
                continue
            if size > expected_cells and not any(cell.strip() for cell in row[expected_cells:]):
                row = row[:expected_cells]  # noqa: PLW2901 - the same row without its empty end
            elif table.least <= size < expected_cells and not table.pairs:
                row = row + [""] * (expected_cells - size)  # noqa: PLW2901 - the same row
            elif table.comments and is_comment(row):
                continue
            else:
                if not (size == 1 and table.footer_line and line >= table.footer_line):
                    expectation = f"{expected_cells} are wanted" if table.pairs else f"the header has {width}"
                    bad.append(RejectedRow(line, _join_cells(row, table), f"{count_of(size, 'cell')}; {expectation}"))
                continue
        elif table.comments and is_comment(row):
            continue

        if table.pairs:
            # An unquoted decimal comma has split each value into two cells.
            row = [row[0], *(f"{whole},{part}" for whole, part in zip(row[1::2], row[2::2], strict=True))]  # noqa: PLW2901
        rows.append(row)
        lines.append(line)
    return rows, lines


def _join_cells(row: Sequence[str], table: TableFormat) -> str:
    return (table.delimiter if len(table.delimiter) == 1 else "  ").join(row)


def _excel_chunks(path: Path, table: TableFormat, after: FilePosition, size: int) -> Iterator[Chunk]:
    sheets = excel_sheets(path)
    if table.member not in sheets:
        raise StopError(f"{path} has no sheet {table.member!r} any more")
    rows = sheets[table.member]()
    line = max(after.line, table.first_line - 1)
    for _ in islice(rows, line):
        pass
    while chunk_rows := list(islice(rows, size)):
        yield Chunk(chunk_rows, range(line + 1, line + 1 + len(chunk_rows)), [], line + 1 + len(chunk_rows))
        line += len(chunk_rows)


def _parquet_blocks(path: Path, after: int, size: int) -> Iterator[Block]:
    for start, columns in parquet_chunks(path, after, size):
        if start >= 0:
            end = start + len(columns[0])
            yield Block(list(columns), range(start + 1, end + 1), [], end, end)


def _json_blocks(path: Path, table: TableFormat, after: int, size: int, header: list[str] | None) -> Iterator[Block]:
    names = list(table.header) if header is None else header
    seen_names = set(names)
    row = 0
    content = FileType("text", table.packed, table.member, table.extent)

    for values, last_line, is_only in json_chunks(path, content, table.encoding, size):
        records: list[dict[str, str]] = []
        lines: list[int] = []
        bad: list[RejectedRow] = []
        for line, value in values:
            rows = extract_json_rows(value, is_only=is_only)
            row += len(rows) or 1
            if row <= after:
                continue

            if not rows:
                bad.append(RejectedRow(line, str(value).rstrip("\r\n"), "it is not a JSON object"))
            for record in rows:
                flat = flatten_json(record)
                records.append(flat)
                lines.append(line)
                if not seen_names.issuperset(flat):
                    new = [name for name in flat if name not in seen_names]
                    if header is None:
                        bad.append(RejectedRow(line, str(new), "fields that no row had when the file was planned"))
                        continue
                    header += new
                    seen_names.update(new)
                    if len(header) > KEYS_MAX:
                        raise StopError(f"{path} has more than {KEYS_MAX} fields; is it a table?")

        if records or bad:
            columns: list[Sequence[str]] = [[record.get(name, "") for record in records] for name in names]
            yield Block(columns, lines, bad, row, last_line)
