"""Write Arrow batches as an Excel workbook with one sheet. This is the only module that imports XlsxWriter.

Guarantees: text is never written as a formula, a link or a number, and nothing is cut off. A value that Excel has no
number or date for is written as text. Nothing is written to the output if the result is refused.

Limits: ROWS_MAX rows, COLUMNS_MAX columns and CELL_CHARACTERS_MAX characters in a cell, which are Excel's. Floats keep
16 digits. Memory holds one batch, and the temporary directory holds the result and the uncompressed sheet.
"""

import math
import shutil
import sys
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from functools import cache, partial
from pathlib import Path
from typing import IO, Any, NamedTuple

import pyarrow as pa
import xlsxwriter
from xlsxwriter.exceptions import FileCreateError

from edgewater.errors import RejectError, StopError, quote_value
from edgewater.system.time_zones import WORKBOOK_ZONE_PROPERTY
from edgewater.system.zone_rules import load_zone
from lake.output.output_formats import convert_for_csv, format_duration
from lake.stores.spill import spill_folder
from lake.tables.large_values import is_large_type

ROWS_MAX = 1_048_575
"""A sheet has one more row, which is the header."""
COLUMNS_MAX = 16_384
CELL_CHARACTERS_MAX = 32_767

_DIGITS_MAX = 15
"""Excel shows zeros in place of any further digits, and stores them when the cell is edited."""
_FLOAT_MAX = 1e308
_BATCH_ROWS = 2048
_COLUMN_WIDTH_MAX = 60
_DAY = timedelta(days=1)
_UNIX_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_UNIX_EPOCH_DAY = 25_569
_FIRST_DAY = 61
_END_DAY = 2_958_466
"""Excel's numbers of 1900-03-01 and 10000-01-01. Earlier numbers are ambiguous, because it has a 1900-02-29."""
_DATE = "yyyy-mm-dd"
_TIME = "hh:mm:ss.000"
_INSTEAD = "write CSV or Parquet instead"


class _Number(NamedTuple):
    """A number with the format that makes it an integer, a date or a time."""

    value: float
    format: str


_Cell = _Number | float | bool | str | None


def write_excel(
    schema: pa.Schema, batches: Iterable[pa.RecordBatch], output: IO[bytes], *, for_people: bool = False
) -> None:
    """Write a workbook to `output`, which need not be seekable. Times are local to their column's zone.

    `for_people` has the meaning of `convert_for_csv()` for the values that are written as text.
    Raise RejectError if the result exceeds Excel's limits, and StopError if the temporary directory is full.
    """
    if len(schema) > COLUMNS_MAX:
        raise RejectError(f"the result has {len(schema):,} columns, and Excel holds {COLUMNS_MAX:,}; {_INSTEAD}")

    with spill_folder() as directory:
        rows_path = Path(directory, "rows.arrow")
        book_path = Path(directory, "result.xlsx")
        try:
            # Writing cells is slow. Reading all rows first refuses too many at once, and lets the query end in time.
            _store_rows(schema, batches, rows_path)

            options = {"constant_memory": True, "tmpdir": str(directory), "use_zip64": True}
            with pa.OSFile(str(rows_path)) as rows, xlsxwriter.Workbook(book_path, options) as book:
                zones = {kind.tz for kind in schema.types if pa.types.is_timestamp(kind)} - {None}
                if len(zones) == 1:
                    book.set_custom_property(WORKBOOK_ZONE_PROPERTY, zones.pop())
                _write_sheet(book, schema.names, _iter_rows(pa.ipc.open_stream(rows), for_people=for_people))
        except (OSError, FileCreateError) as error:
            raise StopError(
                f"cannot build the workbook in {directory.parent}: {error}; free up space, or set TMPDIR"
            ) from error

        with book_path.open("rb") as file:
            shutil.copyfileobj(file, output)


def _store_rows(schema: pa.Schema, batches: Iterable[pa.RecordBatch], path: Path) -> None:
    rows = 0
    with pa.OSFile(str(path), "wb") as file, pa.ipc.new_stream(file, schema) as writer:
        for batch in batches:
            rows += batch.num_rows
            if rows > ROWS_MAX:
                raise RejectError(
                    f"the result has more than {ROWS_MAX:,} rows, the most that an Excel sheet holds; "
                    f"filter or aggregate in the query, or {_INSTEAD}"
                )
            writer.write_table(pa.Table.from_batches([batch]), max_chunksize=_BATCH_ROWS)


def _write_sheet(book: Any, names: list[str], rows: Iterable[tuple[_Cell, ...]]) -> None:
    sheet = book.add_worksheet("result")
    sheet.freeze_panes(1, 0)
    get_format = cache(lambda code: book.add_format({"num_format": code}))
    # With the format "@", text also stays text when someone edits the cell.
    text_format = get_format("@")
    header_format = book.add_format({"num_format": "@", "bold": True})

    for column, name in enumerate(names):
        sheet.write_string(0, column, _check_length(name, name), header_format)
    widths = [len(name) for name in names]

    for row, cells in enumerate(rows, start=1):
        for column, cell in enumerate(cells):
            if isinstance(cell, _Number):
                sheet.write_number(row, column, cell.value, get_format(cell.format))
            elif isinstance(cell, str):
                sheet.write_string(row, column, _check_length(cell, names[column]), text_format)
            elif isinstance(cell, bool):
                sheet.write_boolean(row, column, cell)
            elif cell is not None:
                sheet.write_number(row, column, cell)
            widths[column] = max(widths[column], _estimate_width(cell))

    for column, width in enumerate(widths):
        sheet.set_column(column, column, min(width, _COLUMN_WIDTH_MAX) + 2)


def _check_length(text: str, name: str) -> str:
    # Excel counts an emoji as two characters.
    if len(text) > CELL_CHARACTERS_MAX // 2 and (length := len(text.encode("utf-16-le")) // 2) > CELL_CHARACTERS_MAX:
        raise RejectError(
            f"column {quote_value(name)} has a text of {length:,} characters, and an Excel cell holds "
            f"{CELL_CHARACTERS_MAX:,}; shorten it with left() in the query, or {_INSTEAD}"
        )
    return text


def _estimate_width(cell: _Cell) -> int:
    """Return the width in characters. Excel shows #### in place of a formatted number that does not fit."""
    if isinstance(cell, _Number):
        return len(str(cell.value) if cell.format == "0" else cell.format) + 2
    return len(cell) if isinstance(cell, str) else 10


def _iter_rows(batches: Iterable[pa.RecordBatch], *, for_people: bool) -> Iterator[tuple[_Cell, ...]]:
    convert = partial(_convert_column, for_people=for_people)
    for batch in batches:
        yield from zip(*map(convert, batch.columns, batch.schema.names, strict=True), strict=True)


def _convert_column(column: pa.Array, name: str, *, for_people: bool) -> list[_Cell]:
    if pa.types.is_dictionary(column.type):
        column = column.dictionary_decode()
    kind = column.type
    if pa.types.is_timestamp(kind) or pa.types.is_date32(kind):
        return _convert_dates(column, name)

    convert: Any
    if pa.types.is_floating(kind):
        if not pa.types.is_float64(kind):
            # By way of text, a FLOAT 0.1 does not become 0.100000001490116.
            column = column.cast(pa.string()).cast(pa.float64())
        convert = _convert_float
    elif pa.types.is_integer(kind) or pa.types.is_decimal(kind):
        convert = _convert_exact_number
    elif pa.types.is_time(kind):
        column = column.cast(pa.time64("us"), safe=False).view(pa.int64())
        convert = _convert_time
    elif pa.types.is_interval(kind):
        convert = partial(_convert_interval, for_people=for_people)
    else:
        return _convert_like_csv(column, name, for_people=for_people)
    return [None if value is None else convert(value) for value in column.to_pylist()]


def _convert_like_csv(column: pa.Array, name: str, *, for_people: bool = False) -> list[_Cell]:
    cells = list(convert_for_csv(pa.table([column], names=[name]), for_people=for_people)[0].to_pylist())
    if is_large_type(column.type) and any(cell and len(cell) > CELL_CHARACTERS_MAX for cell in cells):
        raise RejectError(
            f"column {quote_value(name)} has an array or bytes that need more than the {CELL_CHARACTERS_MAX:,} "
            f"characters of an Excel cell; leave it out with SELECT * EXCLUDE (...), or {_INSTEAD}"
        )
    return cells


def _convert_float(value: float) -> _Cell:
    if sys.float_info.min < abs(value) < _FLOAT_MAX or value == 0:
        return value
    return "NaN" if math.isnan(value) else repr(value).replace("inf", "Infinity")


def _convert_exact_number(value: int | Decimal) -> _Cell:
    if abs(value) >= 10**_DIGITS_MAX:
        return f"{Decimal(value):f}"
    if value == int(value):
        return _Number(int(value), "0")
    return float(value) if Decimal(f"{float(value):.{_DIGITS_MAX}g}") == value else f"{value:f}"


def _convert_time(time_us: int) -> _Cell:
    return _Number(timedelta(microseconds=time_us) / _DAY, _TIME)


def _convert_interval(interval: tuple[int, int, int], *, for_people: bool) -> _Cell:
    months, days, nanoseconds = interval
    length_days = days + nanoseconds / 86_400e9
    if months or not 0 <= length_days < _END_DAY:  # Excel's durations have no months and no sign.
        if for_people:
            return format_duration(*interval)
        return f"{months} months {days} days {Decimal(nanoseconds) / 10**9:f} seconds"
    return _Number(length_days, "[h]:mm:ss.000")


def _convert_dates(column: pa.Array, name: str) -> list[_Cell]:
    kind = column.type
    convert: Any
    if pa.types.is_date32(kind):
        numbers = column.view(pa.int32())
        infinity = 2**31 - 1
        convert = _convert_date
    else:
        numbers = column.view(pa.int64())
        infinity = 2**63 - 1
        per_second = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}[kind.unit]
        convert = partial(_convert_timestamp, per_second=per_second, zone=load_zone(kind.tz) if kind.tz else None)

    # A date that Excel does not have is written as text. The column is converted only if there is such a date.
    get_texts = cache(lambda: _convert_like_csv(column, name))
    special: dict[int | None, _Cell] = {None: None, infinity: "infinity", -infinity: "-infinity"}
    cells: list[_Cell] = []
    for index, number in enumerate(numbers.to_pylist()):
        if number in special:
            cells.append(special[number])
        else:
            cells.append(convert(number) or get_texts()[index])
    return cells


def _convert_date(days: int) -> _Number | None:
    """Return None if Excel has no such date."""
    day = days + _UNIX_EPOCH_DAY
    return _Number(day, _DATE) if _FIRST_DAY <= day < _END_DAY else None


def _convert_timestamp(ticks: int, per_second: int, zone: tzinfo | None) -> _Number | None:
    """Return None if Excel has no such date. It has no zones either, so the cell's format shows the offset."""
    try:
        since_epoch = timedelta(microseconds=ticks * 10**6 // per_second)
        offset = (_UNIX_EPOCH + since_epoch).astimezone(zone or UTC).utcoffset() or timedelta()
    except OverflowError:
        return None
    day = (since_epoch + offset) / _DAY + _UNIX_EPOCH_DAY
    if not _FIRST_DAY <= day < _END_DAY - 1 / 86_400_000:  # The last millisecond would be rounded up.
        return None
    return _Number(day, _get_timestamp_format(offset if zone else None))


@cache
def _get_timestamp_format(offset: timedelta | None) -> str:
    return f"{_DATE} {_TIME}" + ("" if offset is None else f' "{timezone(offset).tzname(None)}"')
