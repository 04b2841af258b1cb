"""Read the rows of `edgewater import --sql`, as a `RowSource`. The columns' types decide, and nothing is inferred."""

from collections.abc import Iterator, Sequence
from typing import Any

import pyarrow as pa

from edgewater import limits
from edgewater.errors import RejectError, StopError, quote_value
from edgewater.file_formats import FileBatch, FilePosition, Plan
from edgewater.file_formats.reading.local_times import LocalTimes
from edgewater.file_formats.reading.reader import keep_large_digits
from edgewater.file_formats.reading.row_source import BatchBuilder, require_readings
from edgewater.protocol.names import check_device
from edgewater.protocol.reading_values import NO_READING, ReadingValue, check_text, to_reading_value
from edgewater.system.repeated_hour import SeriesOrder
from edgewater.text.plurals import count_of
from lake.query.engine import QueryLimits, stream_file_query

_COLUMNS = ("device", "ts", "name", "value")
_NAME_BYTES_MAX = 128
_FETCH_ROWS = 8192
_LIMITS = QueryLimits(memory_bytes=limits.MIB * 1024, threads=2)
"""Sorts and joins beyond the memory spill to disk. A scan's memory grows with the number of threads."""
_UNIT_NS = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
_DAY_US = 86_400_000_000


class QueryRows:
    """The rows of one SELECT over local files.

    `timezone` is that of a `ts` without a zone. If it is empty, such a `ts` is refused unless `project_zone` is UTC.
    """

    def __init__(self, sql: str, timezone: str = "", project_zone: str = "UTC") -> None:
        self._sql = sql
        self._timezone = timezone
        self._project_zone = project_zone
        self._local_times = LocalTimes(timezone, SeriesOrder())
        self._notes: list[str] = []
        self._empty_rows = 0
        self._numeric_texts = 0

    def read_batches(self, _plan: Plan, _after: FilePosition) -> Iterator[FileBatch]:
        """Run the query from its start, because its files may have changed in any way."""
        return require_readings(self._build_batches(), "check the query")

    def list_notes(self) -> list[str]:
        notes = [*self._notes]
        if self._local_times.repeated_hour.days:
            notes.append("the order of the rows decides in autumn's repeated hour, so each series must run forward")
        if self._empty_rows:
            notes.append(f"{count_of(self._empty_rows, 'row has', 'rows have')} no value: it is NULL, NaN or empty")
        if self._numeric_texts:
            count = count_of(self._numeric_texts, "text looks like a number", "texts look like numbers")
            notes.append(f"{count}; to store numbers, select CAST(... AS DOUBLE) AS value")
        return notes

    def _build_batches(self) -> Iterator[FileBatch]:
        builder = BatchBuilder()
        number = 0
        try:
            with stream_file_query(self._sql, _LIMITS, _FETCH_ROWS) as result:
                indexes = self._find_columns(result.schema)
                for batch in result:
                    devices, times, names, values = (batch.column(index) for index in indexes)
                    devices, names = devices.to_pylist(), names.to_pylist()
                    columns = (devices, self._to_utc(_list_times_us(times), devices, names), names, values.to_pylist())
                    for row in zip(*columns, strict=True):
                        number += 1
                        try:
                            self._add_row(builder, *row)
                        except RejectError as error:
                            builder.reject(number, ",".join(map(str, row)), str(error))
                        if builder.is_full:
                            yield builder.flush(number)
        except RejectError as error:
            raise StopError(str(error)) from None
        yield builder.flush(number)

    def _find_columns(self, schema: pa.Schema) -> list[int]:
        """Return the positions of the four columns. Raise StopError if one is missing or has a wrong type."""
        names = [name.lower() for name in schema.names]
        if any(names.count(name) != 1 for name in _COLUMNS):
            raise StopError(
                f"the query gives the columns {', '.join(schema.names)}; it needs device, ts, name and value, each "
                "once; rename them with AS"
            )

        indexes = [names.index(name) for name in _COLUMNS]
        device, ts, name, value = (schema.types[index] for index in indexes)
        if not (_is_text(device) and _is_text(name)):
            column = "name" if _is_text(device) else "device"
            raise StopError(f"the column {column} is not text; select CAST(... AS VARCHAR) AS {column}")
        if not (pa.types.is_timestamp(ts) or pa.types.is_date32(ts)):
            raise StopError(
                f"the column ts is {ts}, not a timestamp; convert it with CAST(... AS TIMESTAMP), strptime() or "
                "to_timestamp()"
            )
        value_tests = (_is_text, pa.types.is_integer, pa.types.is_floating, pa.types.is_decimal, pa.types.is_boolean)
        if not any(test(value) for test in value_tests):
            raise StopError(f"the column value is {value}; cast it to DOUBLE or VARCHAR")

        self._notes = [f"the column {name} is left out" for name in schema.names if name.lower() not in _COLUMNS]
        self._check_zone(has_zone=getattr(ts, "tz", None) is not None)
        return indexes

    def _check_zone(self, *, has_zone: bool) -> None:
        """Raise StopError if the zone of `ts` is unknown, or if the query and the option both give one."""
        if has_zone and self._timezone.upper() not in ("", "UTC"):
            raise StopError(
                f"ts has a zone already, so --timezone {self._timezone} would not apply; leave it out, or cast local "
                "times to TIMESTAMP, because the query runs in UTC"
            )
        if has_zone or self._timezone:
            return

        if self._project_zone != "UTC":
            raise StopError(
                f"ts has no zone; add --timezone {self._project_zone} for local times, or --timezone UTC for times "
                "in UTC, such as those of epoch_ms()"
            )
        self._notes.append("ts has no zone, so it is taken as UTC; for another, add --timezone Europe/Berlin")

    def _to_utc(self, times_us: list[int | None], devices: list[str], names: list[str]) -> Sequence[int | None]:
        """Return the times in UTC, with None for those that do not exist."""
        if self._local_times.offsets.is_fixed:
            return self._local_times.to_utc(times_us, None)

        # The rules of a zone cannot be applied at the very ends of the calendar.
        first_us, last_us = limits.TIME_US_MIN + 2 * _DAY_US, limits.TIME_US_MAX - 2 * _DAY_US
        local_us = [time if time is not None and first_us <= time <= last_us else None for time in times_us]
        series = [f"{device} {name}" for device, name in zip(devices, names, strict=True)]
        return self._local_times.to_utc(local_us, series)

    def _add_row(self, builder: BatchBuilder, device: str | None, ts_us: int | None, name: str, value: Any) -> None:
        """Raise RejectError if the row cannot be a reading."""
        if device is None:
            raise RejectError("device is NULL")
        check_device(device)
        if ts_us is None or not limits.TIME_US_MIN <= ts_us <= limits.TIME_US_MAX:
            raise RejectError("ts is NULL, outside the years 1 to 9999, or in an hour that the clocks skipped")
        if not name or len(name.encode()) > _NAME_BYTES_MAX:
            raise RejectError(f"name is {quote_value(name)}; use 1 to {_NAME_BYTES_MAX} bytes")

        number, text = self._convert_value(value)
        builder.rows += 1
        self._empty_rows += number is None and text is None
        if number is not None:
            builder.add(device, ts_us, name, number)
        if text is not None:
            builder.add(device, ts_us, name, text)

    def _convert_value(self, value: Any) -> ReadingValue:
        if not isinstance(value, str):
            reading = to_reading_value(value)
            return reading if isinstance(value, float) else keep_large_digits(reading, str(value))
        self._numeric_texts += value.removeprefix("-").replace(".", "", 1).isdecimal()
        return ReadingValue(None, check_text(value)) if value else NO_READING


def _is_text(arrow_type: pa.DataType) -> bool:
    """Return True for DuckDB's VARCHAR and ENUM."""
    return bool(pa.types.is_string(arrow_type) or pa.types.is_dictionary(arrow_type))


def _list_times_us(column: pa.Array) -> list[int | None]:
    if pa.types.is_date32(column.type):
        return [None if days is None else days * _DAY_US for days in column.view(pa.int32()).to_pylist()]
    unit_ns = _UNIT_NS[column.type.unit]
    return [None if time is None else time * unit_ns // 1000 for time in column.view(pa.int64()).to_pylist()]
