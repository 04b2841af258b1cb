"""Parse InfluxDB's annotated CSV, the result of a Flux query, into the points of `formats/line_protocol.py`. No I/O.

    #group,false,false,false,false,true,true,true
    #datatype,string,long,dateTime:RFC3339,double,string,string,string
    #default,_result,,,,,,
    ,result,table,_time,_value,_field,_measurement,host
    ,,0,2026-01-01T00:00:00Z,41.5,used_percent,mem,nas

A file has any number of tables, each with its own header. The columns beside `_field` and `_value` are tags. After
Flux's `pivot()` those two are missing, and the columns outside the group key are the fields.
"""

import csv
import datetime as dt
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any

from edgewater.errors import DecodeError, StopError, quote_value
from edgewater.protocol.time_units import datetime_to_us
from stream_jobs.ingest.mappings.decoding.payloads import to_json_float

from .messages import Message

_ANNOTATIONS = ("#group", "#datatype", "#default")
_OWN_COLUMNS = ("", "result", "table", "_start", "_stop", "_time", "_measurement", "_field")


def _parse_boolean(text: str) -> bool:
    if text not in ("true", "false"):
        raise ValueError(text)
    return text == "true"


def _parse_undeclared(text: str) -> object:
    """Parse a value of a table without `#datatype`. Flux writes numbers without an exponent or leading zeros."""
    with suppress(ValueError):
        if str(int(text)) == text:
            return int(text)
    with suppress(ValueError):
        if "." in text:
            return to_json_float(float(text))
    return text


_PARSERS: dict[str, Callable[[str], object]] = {
    "double": lambda text: to_json_float(float(text)),
    "long": int,
    "unsignedLong": int,
    "boolean": _parse_boolean,
    "": _parse_undeclared,
}
"""The other types stay text."""


def is_annotated_header(line: str) -> bool:
    return "_time" in line.replace('"', "").split(",")


class _Table:
    """The roles of a table's columns."""

    def __init__(self, header: list[str], annotations: dict[str, list[str]], line: int) -> None:
        """Raise StopError if the table's rows cannot be points."""
        self._header = header
        self._types = dict(zip(header[1:], annotations.get("#datatype", [])[1:], strict=False))
        self._defaults = dict(zip(header[1:], annotations.get("#default", [])[1:], strict=False))
        groups = dict(zip(header[1:], annotations.get("#group", [])[1:], strict=False))

        self._is_pivoted = "_field" not in header and "_value" not in header and bool(groups)
        required = ("_time", "_measurement") if self._is_pivoted else ("_time", "_measurement", "_field", "_value")
        if missing := [name for name in required if name not in header]:
            raise StopError(
                f"the table at line {line} lacks {' and '.join(missing)}; export it without pivot(), keep() or drop(), "
                "or state its rows with --sql"
            )

        others = [name for name in header if name not in _OWN_COLUMNS]
        self._fields = [name for name in others if groups.get(name) == "false"] if self._is_pivoted else ["_value"]
        self._tags = sorted(name for name in others if name not in self._fields)

    def parse_row(self, row: list[str]) -> tuple[dict[str, Any], int]:
        """Return the row's point and its time in microseconds. Raise DecodeError if it is malformed."""
        if len(row) != len(self._header):
            raise DecodeError(f"the row has {len(row)} cells, and its table's header has {len(self._header)}")

        cells = {name: cell or self._defaults.get(name, "") for name, cell in zip(self._header, row, strict=True)}
        if not cells["_measurement"] or not (self._is_pivoted or cells["_field"]):
            raise DecodeError("the row has no _measurement or no _field")

        fields = {}
        for column in self._fields:
            if cells[column]:
                name = column if self._is_pivoted else cells["_field"]
                fields[name] = self._parse_value(column, cells[column])
        tags = {name: cells[name] for name in self._tags if cells[name]}
        return {"name": cells["_measurement"], "tags": tags, "fields": fields}, _parse_time_us(cells["_time"])

    def _parse_value(self, column: str, text: str) -> object:
        datatype = self._types.get(column, "")
        try:
            return _PARSERS.get(datatype, str)(text)
        except ValueError:
            raise DecodeError(f"{column} is {quote_value(text)}, which is not a valid {datatype}") from None


def _parse_time_us(text: str) -> int:
    with suppress(ValueError):
        time = dt.datetime.fromisoformat(text)
        if time.tzinfo is not None:
            return datetime_to_us(time)
    raise DecodeError(f"_time is {quote_value(text)}; it is written like 2026-01-01T00:00:00Z")


def _read_rows(lines: Iterable[str]) -> Iterator[tuple[int, list[str]]]:
    """Yield each row with the number of its first line."""
    # InfluxDB writes a carriage return before each newline, even within a string, and removes it when it reads.
    reader = csv.reader((line.replace("\r\n", "\n") for line in lines), strict=True)
    line = 1
    try:
        for row in reader:
            yield line, row
            line = reader.line_num + 1
    except csv.Error as error:
        raise StopError(f"line {line} is not valid CSV: {error}; export the file again") from None


def read_annotated_csv(lines: Iterable[str]) -> Iterator[Message]:
    """Yield a message for each row. Raise StopError if a table has no points, or reports that the query failed."""
    annotations: dict[str, list[str]] = {}
    table: _Table | None = None

    rows = _read_rows(lines)
    for line, row in rows:
        if not any(row):
            table = None  # An empty line ends a table.
        elif row[0] in _ANNOTATIONS:
            table = None
            annotations[row[0]] = row
        elif table is None and row[0].startswith("#"):
            continue  # This is a comment.
        elif table is None and row[-2:] == ["error", "reference"]:
            _, cells = next(rows, (line, []))
            raise StopError(f"the export is incomplete, because its query failed: {quote_value(','.join(cells))}")
        elif table is None or ("_time" in row and "_measurement" in row):
            table = _Table(row, annotations, line)
            annotations = {}
        else:
            text = ",".join(row)
            try:
                point, time_us = table.parse_row(row)
            except DecodeError as error:
                yield Message(line, text, error=str(error))
            else:
                yield Message(line, text, point=point, time_us=time_us)
