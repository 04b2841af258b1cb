"""Convert Arrow batches to CSV, JSON lines, Parquet or terminal cells, one batch at a time.

A value that Python cannot represent, such as a timestamp outside the years 1 to 9999, is written as text.
Timestamps are in their column's zone, and end with its offset, or with Z for UTC.

Guarantees: the output before an error consists of complete rows.

Limits: memory holds one batch, and text is converted in chunks of at most `ROWS_PER_CHUNK` rows.
"""

import io
import json
from collections.abc import Iterable, Iterator
from typing import Any, BinaryIO, TextIO

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError, quote_value
from edgewater.text.numbers import format_number
from edgewater.text.tables import escape_text
from lake.output.json_lines import encode_column, join_lines, to_json_value, to_python_values
from lake.output.time_texts import format_timestamps
from lake.output.value_summaries import summarize_column

ROWS_PER_CHUNK = 10_000
FORMULA_CHARACTERS = "=+-@\t\r\n＝＋－＠"  # noqa: RUF001 - spreadsheets also accept the full-width signs
"""OWASP's list: https://owasp.org/www-community/attacks/CSV_Injection"""
_PLAIN_NUMBER = r"^[+-][0-9]+(\.[0-9]+)?([eE][+-]?[0-9]+)?$"
"""A signed number in a text column needs no escaping, because as a formula it evaluates to itself."""
_BYTE_ORDER_MARK = "\ufeff"
_DIGITS = 10


def is_number(type: pa.DataType) -> bool:
    """Return True for integer, floating-point and decimal types."""
    return bool(pa.types.is_integer(type) or pa.types.is_floating(type) or pa.types.is_decimal(type))


def check_decimal_digits(rows: pa.Table | pa.RecordBatch, target: str) -> None:
    """Raise RejectError for a HUGEINT of 39 digits, which DuckDB labels as a decimal of 38 and `target` misreads."""
    for field, column in zip(rows.schema, rows.columns, strict=True):
        if "decimal128(38, 0)" in str(field.type):  # also within a nested type
            try:
                column.validate(full=True)
            except pa.ArrowInvalid as error:
                raise RejectError(
                    f"column {quote_value(field.name)} has a number of more than 38 digits, which {target} cannot "
                    "hold; cast it to VARCHAR or DOUBLE"
                ) from error


def write_csv(
    schema: pa.Schema,
    batches: Iterable[pa.RecordBatch],
    output: TextIO,
    *,
    spreadsheet: bool = False,
    for_people: bool = False,
) -> None:
    """Write CSV with a header line. Text is quoted, nulls are empty, timestamps are ISO 8601, and bytes are hex.

    With `spreadsheet`, text that starts with one of `FORMULA_CHARACTERS` is prefixed with `'`, so that a spreadsheet
    does not run it as a formula. Numbers are never prefixed, even in text columns. Otherwise values are not altered.

    `for_people` is passed to `convert_for_csv()`, and adds the byte order mark by which Excel recognizes UTF-8.
    """
    import pyarrow.csv as pa_csv  # imported late, since most results are printed as a table

    if for_people:
        output.write(_BYTE_ORDER_MARK)

    header = True
    for batch in _split_into_chunks(schema, batches, at_least_one=True):
        table = convert_for_csv(batch, for_people=for_people)
        if spreadsheet:
            table = _escape_formulas(table)
        buffer = io.BytesIO()
        pa_csv.write_csv(table, buffer, pa_csv.WriteOptions(include_header=header))
        output.write(buffer.getvalue().decode())
        header = False


def convert_for_csv(table: pa.Table, *, for_people: bool = False) -> pa.Table:
    """Return `table` with its times, bytes and nested values as the text that CSV has for them.

    With `for_people`, durations are those of `format_duration()`, an infinite time is `infinity`, and JSON keeps
    letters such as ö. Programs rely on the forms without it, so those must not change.
    """
    if for_people:
        for index, field in enumerate(table.schema):
            table = table.set_column(index, field.name, _stringify_for_people(table[index], field))
    return _stringify_columns(table, for_csv=True)


def write_json(schema: pa.Schema, batches: Iterable[pa.RecordBatch], output: TextIO) -> None:
    """Write one JSON object per line. Bytes are hex, and non-finite floats are "NaN", "Infinity" and "-Infinity"."""
    for chunk in _split_into_chunks(schema, batches):
        # Of columns with the same name, the last one is written in the place of the first.
        columns = {
            name: encode_column(column.combine_chunks(), name)
            for name, column in zip(schema.names, _stringify_columns(chunk, for_csv=False).columns, strict=True)
        }
        output.writelines(join_lines(columns))


def list_json_columns(table: pa.Table) -> list[list[Any]]:
    """Return each column as the values that a JSON parser would read from the output of `write_json()`."""
    columns = []
    for name, column in zip(table.column_names, _stringify_columns(table, for_csv=False).columns, strict=True):
        values = to_python_values(column, name)
        if not _is_plain_json(column):
            values = json.loads(json.dumps(to_json_value(values), default=str, allow_nan=False))
        columns.append(values)
    return columns


def _is_plain_json(column: pa.ChunkedArray) -> bool:
    """Return True if the column's Python values are JSON values as they are."""
    kind = column.type
    if pa.types.is_floating(kind):
        return bool(pc.all(pc.is_finite(column)).as_py())
    return bool(pa.types.is_string(kind) or pa.types.is_integer(kind) or pa.types.is_boolean(kind))


def write_parquet(schema: pa.Schema, batches: Iterable[pa.RecordBatch], output: BinaryIO) -> None:
    """Write a zstd-compressed Parquet file to `output`, which need not be seekable.

    Raise RejectError for a column type that Parquet cannot store.
    """
    import pyarrow.parquet as pq  # as above

    try:
        with pq.ParquetWriter(pa.PythonFile(_CountingWriter(output), "w"), schema, compression="zstd") as writer:
            for batch in batches:
                check_decimal_digits(batch, "Parquet")
                writer.write_batch(batch)
    except pa.ArrowNotImplementedError as error:
        raise RejectError(f"Parquet cannot store a column of the result ({error}); cast it to VARCHAR") from error


class _CountingWriter(io.RawIOBase):
    """Wraps a pipe and counts the bytes written, because the Parquet writer needs `tell()` for the footer."""

    def __init__(self, output: BinaryIO) -> None:
        self._output = output
        self._written = 0

    def writable(self) -> bool:
        return True

    def write(self, content: Any) -> int:
        self._output.write(content)
        self._written += len(content)
        return len(content)

    def tell(self) -> int:
        return self._written

    def flush(self) -> None:
        if not self._output.closed:  # The finalizer flushes too, and by then a broken pipe has been closed.
            self._output.flush()


def format_cells(table: pa.Table, characters_max: int | None = None) -> Iterator[list[str]]:
    """Yield each row of `table` as strings for a terminal. Pictures and long arrays are only described.

    Only the first `characters_max` characters of a text are used, because escaping a long one takes much memory.
    """
    for index, field in enumerate(table.schema):
        if pa.types.is_interval(field.type):
            texts = [None if interval is None else format_interval(*interval) for interval in table[index].to_pylist()]
            table = table.set_column(index, field.name, pa.array(texts, pa.string()))
        elif (summaries := summarize_column(table[index])) is not None:
            table = table.set_column(index, field.name, pa.array(summaries, pa.string()))
    for row in _iter_json_rows(table):
        yield [_format_cell(value, characters_max) for value in row]


def format_interval(months: int, days: int, nanoseconds: int) -> str:
    """Format an interval in its two largest units: `11 d 16 h`, `7 min 46 s`, `0.25 s`."""
    seconds = days * 86_400 + nanoseconds / 1e9
    if months * seconds < 0:
        # The signs differ, and a month has no fixed length, so the two parts cannot be added.
        return f"{format_interval(months, 0, 0)} {format_interval(0, days, nanoseconds)}"

    sign = "-" if months < 0 or seconds < 0 else ""
    months = abs(months)
    seconds = abs(seconds)
    if not months and seconds < 60:
        return f"{sign}{seconds:.3g} s"

    rounded_s = round(seconds)
    counts = {
        "y": months // 12,
        "mon": months % 12,
        "d": rounded_s // 86_400,
        "h": rounded_s // 3600 % 24,
        "min": rounded_s // 60 % 60,
        "s": rounded_s % 60,
    }
    units = list(counts)
    first = next((unit for unit in units if counts[unit]), "s")
    largest_units = units[units.index(first) :][:2]
    return sign + " ".join(f"{counts[unit]} {unit}" for unit in largest_units if counts[unit])


def format_duration(months: int, days: int, nanoseconds: int) -> str:
    """Format an interval exactly, and as spreadsheets write it: `1:30:00`, `-0:00:01.5`, or `48:00:00` for two days.

    A month has no fixed length, so months are named before the rest: `2 months 48:00:00`.
    """
    length_ns = days * 86_400 * 10**9 + nanoseconds
    seconds, fraction_ns = divmod(abs(length_ns), 10**9)
    sign = "-" if length_ns < 0 else ""
    text = f"{sign}{seconds // 3600}:{seconds // 60 % 60:02}:{seconds % 60:02}"
    if fraction_ns:
        text += f".{fraction_ns:09}".rstrip("0")

    if not months:
        return text
    unit = "month" if abs(months) == 1 else "months"
    return f"{months} {unit} {text}" if length_ns else f"{months} {unit}"


def _split_into_chunks(
    schema: pa.Schema, batches: Iterable[pa.RecordBatch], at_least_one: bool = False
) -> Iterator[pa.Table]:
    has_rows = False
    for batch in batches:
        for start in range(0, batch.num_rows, ROWS_PER_CHUNK):
            has_rows = True
            yield pa.Table.from_batches([batch.slice(start, ROWS_PER_CHUNK)], schema)
    if at_least_one and not has_rows:
        yield schema.empty_table()


def _iter_json_rows(table: pa.Table) -> Iterator[tuple[Any, ...]]:
    """Yield each row as a tuple of JSON-compatible values."""
    for batch in _stringify_columns(table, for_csv=False).to_batches(max_chunksize=ROWS_PER_CHUNK):
        columns = [
            [to_json_value(value) for value in to_python_values(column, name)]
            for name, column in zip(table.column_names, batch.columns, strict=True)
        ]
        yield from zip(*columns, strict=True)


def _stringify_columns(table: pa.Table, *, for_csv: bool) -> pa.Table:
    """Convert to text the columns whose values Python's types or, with `for_csv`, CSV cannot always represent."""
    columns = [
        _stringify_column(column, field, for_csv=for_csv)
        for field, column in zip(table.schema, table.columns, strict=True)
    ]
    return pa.table(columns, names=table.column_names) if columns else table


def _stringify_column(column: pa.ChunkedArray, field: pa.Field, *, for_csv: bool) -> pa.ChunkedArray:
    if pa.types.is_dictionary(field.type):
        return column.cast(field.type.value_type)
    if pa.types.is_timestamp(field.type):
        return format_timestamps(column)
    if pa.types.is_date(field.type):
        return column.cast(pa.string())

    if pa.types.is_binary(field.type) or pa.types.is_large_binary(field.type):
        texts = [None if value is None else value.hex() for value in column.to_pylist()]
        return pa.chunked_array([texts], pa.string())
    if for_csv and _needs_json_in_csv(field.type):
        texts = [None if value is None else _to_json_text(value) for value in to_python_values(column, field.name)]
        return pa.chunked_array([texts], pa.string())
    return column


def _stringify_for_people(column: pa.ChunkedArray, field: pa.Field) -> pa.ChunkedArray:
    """Convert a column to text if its form for programs may be unreadable. Return any other as it is."""
    if pa.types.is_timestamp(field.type) or pa.types.is_date32(field.type):
        # DuckDB stores infinity as the highest number of the type.
        numbers = column.cast(pa.int32() if pa.types.is_date32(field.type) else pa.int64())
        infinity = 2 ** (field.type.bit_width - 1) - 1
        texts = _stringify_column(column, field, for_csv=True)
        texts = pc.if_else(pc.equal(numbers, infinity), "infinity", texts)
        return pc.if_else(pc.equal(numbers, -infinity), "-infinity", texts)

    if not _needs_json_in_csv(field.type):
        return column

    cells = []
    for value in to_python_values(column, field.name):
        plain = to_json_value(value, format_duration)
        is_ready = plain is None or isinstance(plain, str)
        cells.append(plain if is_ready else json.dumps(plain, default=str, ensure_ascii=False))
    return pa.chunked_array([cells], pa.string())


def _needs_json_in_csv(type: pa.DataType) -> bool:
    return bool(pa.types.is_nested(type) or isinstance(type, pa.BaseExtensionType) or pa.types.is_interval(type))


def _to_json_text(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(to_json_value(value), default=str)


def _escape_formulas(table: pa.Table) -> pa.Table:
    """Prefix `'` to every string and column name that a spreadsheet would interpret as a formula."""
    columns = []
    for column in table.columns:
        if pa.types.is_string(column.type) or pa.types.is_large_string(column.type):
            formula = pc.is_in(pc.utf8_slice_codeunits(column, 0, 1), pa.array(list(FORMULA_CHARACTERS), column.type))
            if pc.any(formula).as_py():
                formula = pc.and_not(formula, pc.match_substring_regex(column, _PLAIN_NUMBER))
                marked = pc.binary_join_element_wise("'", column, "")
                column = pc.if_else(formula, marked, column)  # noqa: PLW2901
        columns.append(column)
    names = [f"'{name}" if name[:1] and name[0] in FORMULA_CHARACTERS else name for name in table.column_names]
    return pa.table(columns, names=names) if columns else table


def _format_cell(value: Any, characters_max: int | None) -> str:
    if value is None:
        return ""
    if isinstance(value, float):
        return format_number(value, digits=_DIGITS)
    text = json.dumps(value, default=str) if isinstance(value, list | dict | bool) else str(value)
    return escape_text(text[:characters_max])
