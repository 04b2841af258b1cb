"""Convert between rows and regions: find the region that rows occupy, and select a region's rows in SQL."""

from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.protocol.time_units import us_to_datetime
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.transaction_log.invalidations import find_device_column, find_time_axis
from lake.transaction_log.records import Column
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, DEVICES_MAX, Region, Span, merge_spans

_BUCKET_US = 600_000_000
_BUCKETS_MAX = 256
_DAY_US = 86_400_000_000


def format_time(time_us: int) -> str:
    """Format a bound of a span for a message."""
    if not BEFORE_ALL < time_us < AFTER_ALL:
        return "the beginning" if time_us <= BEFORE_ALL else "the end"
    return us_to_datetime(time_us).replace(tzinfo=None).isoformat(" ", "seconds") + "Z"


def time_literal(time_us: int, *, for_date: bool = False) -> str:
    """Return a time in SQL. A date is compared with a time without a zone, or it would begin in the reader's zone."""
    if for_date:
        return f"'{us_to_datetime(time_us).replace(tzinfo=None).isoformat()}'::TIMESTAMP"
    return f"'{us_to_datetime(time_us).isoformat()}'::TIMESTAMPTZ"


def span_condition(span: Span, time: str | None, device: str | None, *, is_date: bool = False) -> str:
    """Return SQL that is true for the rows in `span`, given the names of their columns. None leaves out a column."""
    conditions = []
    if time is not None:
        column = quote_identifier(time)
        if span.start > BEFORE_ALL:
            from_start = f"{column} >= {time_literal(span.start, for_date=is_date)}"
            conditions.append(from_start if span.end < AFTER_ALL else f"({from_start} OR {column} IS NULL)")
        if span.end < AFTER_ALL:
            conditions.append(f"{column} < {time_literal(span.end, for_date=is_date)}")
    if device is not None and span.devices is not None:
        conditions.append(f"{quote_identifier(device)} IN ({', '.join(map(quote_literal, span.devices))})")
    return " AND ".join(conditions) or "true"


def region_condition(region: Region, time: str | None, device: str | None, *, is_date: bool = False) -> str:
    """Return SQL that is true for the rows in `region`. For other rows it is false or NULL."""
    return " OR ".join(f"({span_condition(span, time, device, is_date=is_date)})" for span in region) or "false"


def find_changed_region(rows: pa.Table, columns: Sequence[Column]) -> Region:
    """Return the region that `rows` occupy in a table with these columns."""
    return find_row_region(rows, find_time_axis(columns), find_device_column(columns))


def find_row_region(rows: pa.Table, time: str | None, device: str | None) -> Region:
    """Return a region that contains `rows`. Rows that are far from the others in time get spans of their own."""
    if not rows.num_rows:
        return ()
    names = None if device is None else rows[device]
    devices = _list_devices(names)
    if time is None:
        return (Span(BEFORE_ALL, AFTER_ALL, devices),)
    times = _convert_times(rows[time])
    low, high = (bound.as_py() for bound in pc.min_max(times).values())
    if high - low <= _BUCKET_US:
        return (Span(low, high + 1, devices).clamp(),)
    width = _BUCKET_US
    while pc.count_distinct(buckets := pc.divide(times, width)).as_py() > _BUCKETS_MAX:
        width *= 16
    keys = {"bucket": buckets}
    if names is not None and devices is not None:
        keys["device"] = names.cast(pa.string())
    groups = pa.table({**keys, "time": times}).group_by(list(keys), use_threads=False)
    return merge_spans(
        Span(group["time_min"], group["time_max"] + 1, devices and (group["device"],)).clamp()
        for group in groups.aggregate([("time", "min"), ("time", "max")]).to_pylist()
    )


def _list_devices(column: pa.ChunkedArray | None) -> tuple[str, ...] | None:
    """Return the distinct names, or None if there are too many or SQL cannot name one of them."""
    if column is None:
        return None
    distinct = pc.unique(column)
    if len(distinct) > DEVICES_MAX:
        return None
    names = distinct.to_pylist()
    return tuple(sorted({*names})) if all(isinstance(name, str) and "\0" not in name for name in names) else None


def _convert_times(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Return timestamps or dates as microseconds. Rows without a time come last."""
    if pa.types.is_dictionary(column.type):
        column = column.cast(column.type.value_type)
    if pa.types.is_date(column.type):
        days = column.cast(pa.int32()).cast(pa.int64())
        limits = BEFORE_ALL // _DAY_US - 1, AFTER_ALL // _DAY_US + 1
        days = pc.min_element_wise(pc.max_element_wise(days, limits[0], skip_nulls=False), limits[1])
        return pc.multiply(days, _DAY_US)
    times = column.cast(pa.int64())
    return pc.fill_null(times, AFTER_ALL) if times.null_count else times
