"""A file's table as columns of texts, block by block: every format looks the same from here on."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import StopError

from .compression import Content
from .csv_dialect import is_comment
from .plan import Position, Rejected, Table
from .row_readers import (
    CHUNK_ROWS,
    KEYS_MAX,
    Chunk,
    Dialect,
    excel_sheets,
    flattened,
    json_chunks,
    parquet_chunks,
    rows_of,
    text_chunks,
)

__all__ = ["Block", "blocks"]


class Block(NamedTuple):
    """Some rows: `columns[c][r]`, which begins in line `lines[r]`."""

    columns: list[Sequence[str]]
    lines: Sequence[int]
    bad: list[Rejected]
    row: int
    """Rows of the file up to its end."""
    line: int
    """Lines up to its end."""


def blocks(
    path: Path, table: Table, after: Position, size: int = CHUNK_ROWS, header: list[str] | None = None
) -> Iterator[Block]:
    """The blocks behind a position. `header`: a list that new fields of JSON objects are added to."""
    if table.format == "csv":
        start = max(after.line, table.first_line - 1)
        content = Content("text", table.packed, table.member, table.extent)
        dialect = Dialect(table.delimiter, table.quote, table.cuts)
        width = 0 if table.comments or table.pairs else len(table.header)
        return _fitted(text_chunks(path, content, table.encoding, dialect, start, size, width), table, after.row)
    if table.format == "excel":
        return _fitted(_excel_chunks(path, table, after, size), table, after.row)
    if table.format == "parquet":
        return _of_parquet(path, after.row, size)
    return _of_json(path, table, after.row, size, header)


def _fitted(chunks: Iterator[Chunk], table: Table, row: int) -> Iterator[Block]:
    width = len(table.header)
    for chunk in chunks:
        if chunk.columns is not None:
            row += len(chunk.lines)
            yield Block(chunk.columns, chunk.lines, [], row, chunk.next_line - 1)
            continue
        rows, lines = chunk.rows, chunk.lines
        bad = [Rejected(line, text.rstrip("\r\n"), reason) for line, text, reason in chunk.bad]
        if table.comments or table.pairs or set(map(len, rows)) != {width}:
            rows, lines = _sorted_out(chunk, table, bad)
        row += len(rows) + len(bad)
        columns: list[Sequence[str]] = list(zip(*rows, strict=True)) if rows else [()] * width
        yield Block(columns, lines, bad, row, chunk.next_line - 1)


def _sorted_out(chunk: Chunk, table: Table, bad: list[Rejected]) -> tuple[list[list[str]], list[int]]:
    """The rows that have the header's cells. Empty lines, remarks and a footer are passed over, the others are bad."""
    width = len(table.header)
    cells_wanted = 2 * width - 1 if table.pairs else width
    rows, lines = [], []
    for row, line in zip(chunk.rows, chunk.lines, strict=True):
        size = len(row)
        if size != cells_wanted:
            if not any(cell.strip() for cell in row):
                continue
            if size > cells_wanted and not any(cell.strip() for cell in row[cells_wanted:]):
                row = row[:cells_wanted]  # noqa: PLW2901 - the same row without its empty end
            elif table.least <= size < cells_wanted and not table.pairs:
                row = row + [""] * (cells_wanted - size)  # noqa: PLW2901 - the same row
            elif table.comments and is_comment(row):
                continue
            else:
                if not (size == 1 and table.footer_line and line >= table.footer_line):
                    wanted = f"{cells_wanted} are wanted" if table.pairs else f"the header has {width}"
                    bad.append(Rejected(line, _joined(row, table), f"{size} cells; {wanted}"))
                continue
        elif table.comments and is_comment(row):
            continue
        if table.pairs:
            row = [row[0], *(f"{whole},{part}" for whole, part in zip(row[1::2], row[2::2], strict=True))]  # noqa: PLW2901
        rows.append(row)
        lines.append(line)
    return rows, lines


def _joined(row: Sequence[str], table: Table) -> str:
    return (table.delimiter if len(table.delimiter) == 1 else "  ").join(row)


def _excel_chunks(path: Path, table: Table, after: Position, size: int) -> Iterator[Chunk]:
    sheets = excel_sheets(path)
    if table.member not in sheets:
        raise StopError(f"{path} has no sheet {table.member!r} any more")
    rows = sheets[table.member]()
    line = max(after.line, table.first_line - 1)
    for _ in islice(rows, line):
        pass
    while found := list(islice(rows, size)):
        yield Chunk(found, range(line + 1, line + 1 + len(found)), [], line + 1 + len(found))
        line += len(found)


def _of_parquet(path: Path, after: int, size: int) -> Iterator[Block]:
    for at, columns in parquet_chunks(path, after, size):
        if at >= 0:
            end = at + len(columns[0])
            yield Block(list(columns), range(at + 1, end + 1), [], end, end)


def _of_json(path: Path, table: Table, after: int, size: int, header: list[str] | None) -> Iterator[Block]:
    names = list(table.header) if header is None else header
    known = set(names)
    row = 0
    content = Content("text", table.packed, table.member, table.extent)
    for values, last_line in json_chunks(path, content, table.encoding, size):
        found: list[dict[str, str]] = []
        lines: list[int] = []
        bad: list[Rejected] = []
        for line, value in values:
            rows = rows_of(value)
            if not rows:
                bad.append(Rejected(line, str(value).rstrip("\r\n"), "it is no JSON object"))
            row += len(rows) or 1
            if row <= after:
                continue
            for each in rows:
                flat = flattened(each)
                found.append(flat)
                lines.append(line)
                if not known.issuperset(flat):
                    new = [name for name in flat if name not in known]
                    if header is None:
                        bad.append(Rejected(line, str(new), "fields that no row had when the file was planned"))
                        continue
                    header += new
                    known.update(new)
                    if len(header) > KEYS_MAX:
                        raise StopError(f"{path} has more than {KEYS_MAX} fields; is it a table?")
        if found or bad:
            columns: list[Sequence[str]] = [[each.get(name, "") for each in found] for name in names]
            yield Block(columns, lines, bad, row, last_line)
