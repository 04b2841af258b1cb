"""Keep the cells of a large CSV file in pyarrow's arrays, if pyarrow is installed, instead of one string for each.

pyarrow only splits lines, groups equal cells and converts plain numbers. What a cell means is still decided by the
other modules, once for each distinct cell, so the results are the same with and without it.

No Python value is passed to pyarrow as an array or a scalar, because that makes it import pandas.
"""

from __future__ import annotations

import csv
import functools
from array import array
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, overload

from .optional_libraries import import_arrow_for_csv

CELLS_BEFORE_ARROW = 200_000
"""The first cells of a file are read without pyarrow, so that a small file does not pay for importing it."""
ROWS_MIN = 128
"""For fewer rows, the calls to pyarrow cost more than they save."""
_SMALL_SELECTIONS_MAX = 8
"""If a few rows of a column are selected more often, as for many devices, creating all strings is cheaper."""
_TYPES = {"i": "int32", "q": "int64", "d": "double"}
_DIGITS = bytes.maketrans(b"012345678", b"999999999")

_import_arrow = functools.cache(import_arrow_for_csv)


def split_with_arrow(
    text: str, lines: int, delimiter: str, quote: str, width: int, first_line: int
) -> list[Sequence[str]] | None:
    """Return what `csv_fast_path.columns_of` does for a text of so many lines, or None to leave them to it."""
    is_large = lines >= ROWS_MIN and (first_line + lines) * width >= CELLS_BEFORE_ARROW
    if width < 2 or not is_large or not delimiter.isascii():
        return None
    pa = _import_arrow()
    if pa is None or text.startswith("\ufeff"):  # pyarrow would drop it.
        return None

    names = [str(index) for index in range(width)]
    try:
        data = text.encode()
        table = pa.csv.read_csv(
            pa.BufferReader(data),
            pa.csv.ReadOptions(column_names=names, use_threads=False, block_size=len(data) + 1),
            pa.csv.ParseOptions(delimiter=delimiter, quote_char=False, ignore_empty_lines=True),
            pa.csv.ConvertOptions(column_types=dict.fromkeys(names, pa.string()), check_utf8=False),
        )
    except (ValueError, OverflowError):  # There are undecodable bytes, rows of another width, or 2 GiB of text.
        return None
    if table.num_rows != lines:  # A line is empty.
        return None

    columns = [column.chunk(0) for column in table.combine_chunks().columns]
    pc = pa.compute
    limit = csv.field_size_limit()
    if any(cells.buffers()[2].size > limit and pc.max(pc.binary_length(cells)).as_py() > limit for cells in columns):
        return None  # The csv module rejects cells of that size.

    if quote in text:
        columns = [_strip_quotes(column, quote) for column in columns]
    return None if any(column is None for column in columns) else [ArrowCells(column) for column in columns]


def select_cells(cells: Sequence[str], rows: Sequence[int]) -> Sequence[str]:
    """Return the cells of these rows, whose indexes must not be negative."""
    return cells.select(rows) if isinstance(cells, ArrowCells) else [cells[row] for row in rows]


def integer_range(values: Sequence[int | None]) -> tuple[int, int] | None:
    """Return the lowest and the highest integer, or None if there is no integer."""
    if isinstance(values, array) and values and (pa := _import_arrow()):
        bounds = pa.compute.min_max(_to_arrow(values)).as_py()
        return bounds["min"], bounds["max"]
    valid = [value for value in values if value is not None]
    return (min(valid), max(valid)) if valid else None


def find_small_remainders(values: Sequence[int | None], modulus: int, limit: int) -> Sequence[int]:
    """Return the indexes of the integers for which `value % modulus < limit`."""
    if not (isinstance(values, array) and values and (pa := _import_arrow())):
        return [at for at, value in enumerate(values) if value is not None and value % modulus < limit]
    pc = pa.compute
    numbers = _to_arrow(values)
    divisor, bound, zero = _to_arrow(array("q", [modulus, limit, 0]))
    remainders = pc.subtract(numbers, pc.multiply(pc.divide(numbers, divisor), divisor))
    # pyarrow rounds towards zero, and Python downwards.
    remainders = pc.if_else(pc.less(remainders, zero), pc.add(remainders, divisor), remainders)
    return _from_arrow(pc.indices_nonzero(pc.less(remainders, bound)).cast(pa.int64()))


def _strip_quotes(cells: Any, quote: str) -> Any:
    """Remove the quotes around every cell. Return None if the column has quotes anywhere else."""
    pc = _import_arrow().compute
    quotes = cells.buffers()[2].to_pybytes().count(quote.encode())
    if not quotes:
        return cells
    is_quoted = (
        quotes == 2 * len(cells)
        and pc.min(pc.binary_length(cells)).as_py() >= 2
        and pc.all(pc.and_(pc.starts_with(cells, quote), pc.ends_with(cells, quote))).as_py()
    )
    return pc.utf8_slice_codeunits(cells, 1, -1) if is_quoted else None


def _to_arrow(values: array[Any]) -> Any:
    pa = _import_arrow()
    kind = pa.type_for_alias(_TYPES[values.typecode])
    return pa.Array.from_buffers(kind, len(values), [None, pa.py_buffer(values.tobytes())])


def _from_arrow(values: Any) -> array[Any]:
    result: array[Any] = array(next(code for code, name in _TYPES.items() if name == str(values.type)))
    if len(values):
        start = values.offset * result.itemsize
        result.frombytes(memoryview(values.buffers()[1])[start : start + len(values) * result.itemsize])
    return result


def _filter(columns: list[Any], mask: Any) -> list[Any]:
    return [column.filter(mask) for column in columns] if mask.false_count else columns


class ArrowCells(Sequence[str]):
    """The cells of one column. Indexing or iterating creates all of their strings, which the other methods avoid."""

    def __init__(self, cells: Any) -> None:
        self.arrow = cells
        self._pa = _import_arrow()
        self._small_selections = 0

    @functools.cached_property
    def _strings(self) -> list[str]:
        strings: list[str] = self.arrow.to_pylist()
        return strings

    def __len__(self) -> int:
        return len(self.arrow)

    @overload
    def __getitem__(self, index: int) -> str: ...
    @overload
    def __getitem__(self, index: slice) -> list[str]: ...
    def __getitem__(self, index: int | slice) -> str | list[str]:
        return self._strings[index]

    def __iter__(self) -> Iterator[str]:
        return iter(self._strings)

    def head(self, count: int) -> list[str]:
        """Return the first cells."""
        return list(self.arrow.slice(0, count).to_pylist())

    def select(self, rows: Sequence[int]) -> Sequence[str]:
        """Return the cells of these rows."""
        if len(rows) >= ROWS_MIN:
            return ArrowCells(self.arrow.take(_to_arrow(array("q", rows))))
        self._small_selections += 1
        if self._small_selections > _SMALL_SELECTIONS_MAX:
            return list(map(self._strings.__getitem__, rows))
        return list(self.arrow.take(_to_arrow(array("q", rows))).to_pylist())

    def matching(self, pattern: str) -> ArrowCells:
        """Return the cells in which a regular expression finds a match."""
        return ArrowCells(self.arrow.filter(self._pa.compute.match_substring_regex(self.arrow, pattern)))

    def counts(self) -> dict[str, int]:
        """Return the number of times that each cell occurs, in the order of first occurrence."""
        cells, counts = self.arrow.value_counts().flatten()
        return dict(zip(cells.to_pylist(), _from_arrow(counts), strict=True))

    def mask_digits(self) -> ArrowCells:
        """Return the cells with every ASCII digit replaced by 9."""
        cells = self.arrow
        pa = self._pa
        _, offsets, data = cells.buffers()
        masked = pa.py_buffer(data.to_pybytes().translate(_DIGITS))
        return ArrowCells(pa.Array.from_buffers(cells.type, len(cells), [None, offsets, masked], offset=cells.offset))

    def replace(self, old: str, new: str) -> ArrowCells:
        """Return `cell.replace(old, new)` for each cell."""
        return ArrowCells(self._pa.compute.replace_substring(self.arrow, old, new))

    def cut(self, position: int) -> tuple[ArrowCells, ArrowCells]:
        """Return `cell[:position]` and `cell[position:]` for each cell."""
        cells = self.arrow
        cut = self._pa.compute.utf8_slice_codeunits
        if cells.buffers()[2].to_pybytes().isascii():  # Bytes are cut three times as fast as characters.
            cells = cells.view(self._pa.binary())
            cut = self._pa.compute.binary_slice
        before, after = (part.view(self.arrow.type) for part in (cut(cells, 0, position), cut(cells, position)))
        return ArrowCells(before), ArrowCells(after)

    def partition(self, mark: str) -> tuple[ArrowCells, ArrowCells] | None:
        """Return what precedes and what follows the first `mark` in each cell, or None if a cell has none."""
        parts = self._pa.compute.split_pattern(self.arrow, mark, max_splits=1).flatten()
        if len(parts) != 2 * len(self):
            return None
        return ArrowCells(parts[::2]), ArrowCells(parts[1::2])

    def to_integers(self) -> list[int] | None:
        """Return the cells as integers, or None unless they all are ASCII digits that fit into 64 bits."""
        if not self._pa.compute.all(self._pa.compute.ascii_is_decimal(self.arrow)).as_py():
            return None
        try:
            return _from_arrow(self.arrow.cast(self._pa.int64())).tolist()
        except ValueError:
            return None

    def to_floats(
        self, limit: float, words: Collection[str], marks: Collection[float], *beside: array[int]
    ) -> tuple[array[float], list[array[int]]] | None:
        """Return the cells as floats, and the same rows of each array in `beside`.

        Cells that are empty, in `words` or equal to one of `marks` are left out. Return None if another cell is not a
        plain number whose magnitude is below `limit`.
        """
        pa = self._pa
        pc = self._pa.compute
        columns = [self.arrow, *map(_to_arrow, beside)]
        columns = _filter(columns, pc.binary_length(self.arrow).cast(pa.bool_()))
        for word in words:
            buffers = [None, pa.py_buffer(array("i", [0, len(word.encode())])), pa.py_buffer(word.encode())]
            columns = _filter(columns, pc.not_equal(columns[0], pa.Array.from_buffers(pa.string(), 1, buffers)[0]))
        try:
            columns[0] = columns[0].cast(pa.float64())
        except ValueError:
            return None
        for mark in _to_arrow(array("d", marks)):
            columns = _filter(columns, pc.not_equal(columns[0], mark))
        numbers, *kept = columns
        if pc.less(pc.abs(numbers), _to_arrow(array("d", [limit]))[0]).false_count:  # NaN is not less either.
            return None
        return _from_arrow(numbers), list(map(_from_arrow, kept))

    @staticmethod
    def sum_lookups(*terms: tuple[Mapping[str, int], ArrowCells]) -> array[int]:
        """Return, for each row, the sum of `mapping[cell]` over the terms. Each distinct cell is looked up once."""
        summands = []
        for mapping, column in terms:
            encoded = column.arrow.dictionary_encode()
            values = array("q", map(mapping.__getitem__, encoded.dictionary.to_pylist()))
            summands.append(_to_arrow(values).take(encoded.indices))
        return _from_arrow(functools.reduce(_import_arrow().compute.add, summands))
