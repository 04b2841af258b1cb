"""Draw a query's result in the terminal: choose the axes, and draw one small chart per series.

The first column is the x axis if it holds times, dates or numbers, and rows are sorted by it. Otherwise rows are drawn
in their given order. Every other numeric column is a series. Text columns split the rows into series, so `SELECT ts,
name, value` draws one chart per name. Text with one number per row (`SELECT device, count(*)`) gives horizontal bars.

Limits: at most `CHARTS_MAX` charts or `BARS_MAX` bars are drawn. The last line then gives the total.
"""

import itertools
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError
from edgewater.system.zone_rules import load_zone
from edgewater.text.numbers import format_pair
from edgewater.text.tables import display_width, escape_text, pad_to_width, truncate_to_width
from lake.output.output_formats import format_cells, is_number
from lake.output.terminal_plots import render_bar_chart, render_column_chart

CHARTS_MAX = 12
BARS_MAX = 50
_WIDTH_MIN = 20
_WIDTH_MAX = 200
_LABEL_MAX = 32
_FRACTIONS_BELOW_US = 10_000_000


@dataclass(frozen=True, slots=True)
class _Series:
    title: str
    x_values: pa.Array | None
    values: pa.Array


def render_charts(table: pa.Table, *, width: int, ascii_only: bool = False) -> list[str]:
    """Return lines of at most `width` characters that draw `table`. Raise RejectError if it has nothing to draw."""
    width = min(_WIDTH_MAX, max(_WIDTH_MIN, width))
    table = table.combine_chunks()

    label_columns = [field.name for field in table.schema if _is_text(field.type)]
    value_columns = [field.name for field in table.schema if is_number(field.type)]
    first = table.schema.field(0) if table.num_columns else None
    x_column = first.name if first is not None and (_is_time(first.type) or is_number(first.type)) else None
    if x_column in value_columns and len(value_columns) > 1:
        value_columns.remove(x_column)
    elif x_column in value_columns:
        x_column = None  # The only numeric column is needed as the series.

    if not value_columns or len(set(table.column_names)) < table.num_columns:
        raise RejectError(
            "a chart needs a numeric column, and columns of different names; for instance "
            "SELECT ts, value FROM readings WHERE name = 'temperature'"
        )
    if table.num_rows == 0:
        return ["(no rows)"]

    if x_column is None and len(value_columns) == 1 and label_columns and _has_unique_labels(table, label_columns):
        return _render_bars(table, label_columns, value_columns[0], width, ascii_only)
    return _render_all_series(table, x_column, label_columns, value_columns, width, ascii_only)


def _is_text(type: pa.DataType) -> bool:
    kind = type.value_type if pa.types.is_dictionary(type) else type
    return bool(pa.types.is_string(kind) or pa.types.is_large_string(kind) or pa.types.is_boolean(kind))


def _is_time(type: pa.DataType) -> bool:
    return bool(pa.types.is_timestamp(type) or pa.types.is_date(type))


def _has_unique_labels(table: pa.Table, names: list[str]) -> bool:
    return bool(table.group_by(names).aggregate([]).num_rows == table.num_rows)


def _render_bars(table: pa.Table, names: list[str], value_column: str, width: int, ascii_only: bool) -> list[str]:
    column = table[value_column].cast(pa.float64())
    finite = table.filter(pc.fill_null(pc.is_finite(column), False))
    rows = finite.slice(0, BARS_MAX)
    dots = "~" if ascii_only else "…"
    labels = [truncate_to_width(" ".join(row), _LABEL_MAX, dots) for row in format_cells(rows.select(names))]
    widest = max(map(display_width, labels), default=0)

    lines = [f"{escape_text(value_column)} by {', '.join(map(escape_text, names))}"]
    lines += render_bar_chart(
        [pad_to_width(label, widest) for label in labels],
        rows[value_column].cast(pa.float64()).to_pylist(),
        width=width,
        ascii_only=ascii_only,
    )
    return lines + _format_omission_note(len(rows), len(table), "bars", "ORDER BY and LIMIT choose")


def _render_all_series(
    table: pa.Table, x_column: str | None, names: list[str], numbers: list[str], width: int, ascii_only: bool
) -> list[str]:
    groups = table.group_by(names, use_threads=False).aggregate([]).num_rows if names else 1
    total = groups * len(numbers)
    lines: list[str] = []
    for series in _split_into_series(table, x_column, names, numbers):
        if lines:
            lines.append("")
        lines.append(truncate_to_width(series.title, width, "~" if ascii_only else "…"))
        lines += _render_series(series, width, ascii_only)
    return lines + _format_omission_note(min(total, CHARTS_MAX), total, "charts", "WHERE chooses")


def _format_omission_note(drawn_count: int, total: int, noun: str, advice: str) -> list[str]:
    return [f"({drawn_count:,} of {total:,} {noun}; {advice})"] if drawn_count < total else []


def _split_into_series(
    table: pa.Table, x_column: str | None, names: list[str], numbers: list[str]
) -> Iterator[_Series]:
    """Yield at most `CHARTS_MAX` series, sorted by name."""
    if x_column is not None:
        table = table.filter(pc.is_valid(table[x_column])).sort_by(x_column)

    groups: list[dict[str, Any]] = [{}]
    if names:
        labels = table.group_by(names, use_threads=False).aggregate([])
        groups = labels.sort_by([(name, "ascending") for name in names]).slice(0, CHARTS_MAX).to_pylist()

    count = 0
    for group in groups:
        rows = table
        for name, value in group.items():
            column = rows[name]
            rows = rows.filter(pc.is_null(column) if value is None else pc.equal(column, value))
        x_values = None if x_column is None else rows[x_column]

        for number in numbers:
            if count == CHARTS_MAX:
                return
            count += 1
            parts = [str(value) for value in group.values()]
            # For `SELECT ts, name, value`, the name alone is the title.
            if not parts or numbers != ["value"]:
                parts.append(number)
            title = " ".join(map(escape_text, parts))
            yield _Series(title, x_values, rows[number].cast(pa.float64(), safe=False))


def _render_series(series: _Series, width: int, ascii_only: bool) -> list[str]:
    """Return the lines of one chart, followed by the labels of its x axis."""
    is_finite = pc.fill_null(pc.is_finite(series.values), False)
    values = series.values.filter(is_finite).to_pylist()
    if not values:
        return ["(no values)"]

    y_labels = format_pair(max(values), min(values))
    plot_width = max(1, width - max(map(len, y_labels)) - 2)
    if series.x_values is None:
        return render_column_chart(values, width=plot_width, ascii_only=ascii_only)

    x_values = series.x_values
    y_values = pc.if_else(is_finite, series.values, None).to_pylist()
    positions = _to_x_positions(x_values)
    resampled = _resample(positions, y_values, plot_width)
    lines = render_column_chart(resampled, width=plot_width, ascii_only=ascii_only)
    if (excess := max(map(display_width, lines)) - width) > 0:
        # The averages have longer labels than the original extremes, which leaves less width for the plot.
        resampled = _resample(positions, y_values, max(1, plot_width - excess))
        lines = render_column_chart(resampled, width=plot_width, ascii_only=ascii_only)

    margin = lines[0].index("|")
    left, right = _format_axis_labels(x_values)
    # The chart's bottom line spans its full width.
    drawn_width = max(map(display_width, lines)) - margin - 1
    space = max(1, drawn_width - display_width(left) - display_width(right))
    axis = left if left == right else f"{left}{' ' * space}{right}"
    return [line[:width] for line in [*lines, f"{' ' * margin} {axis}"]]


def _to_x_positions(x_values: Any) -> list[float]:
    """Convert the x values to floats. Times become microseconds or days."""
    if pa.types.is_timestamp(x_values.type) or pa.types.is_date64(x_values.type):
        x_values = x_values.cast(pa.int64())
    elif pa.types.is_date32(x_values.type):
        x_values = x_values.cast(pa.int32())
    positions: list[float] = x_values.cast(pa.float64(), safe=False).to_pylist()
    return positions


def _resample(positions: list[float], values: list[float | None], width_max: int) -> list[float | None]:
    """Distribute `values` by position over at most `width_max` buckets, and return their means (None if empty)."""
    low, high = positions[0], positions[-1]
    steps = sorted(b - a for a, b in itertools.pairwise(positions) if b > a)
    if not steps:
        return [_mean([value for value in values if value is not None])]

    # Size the buckets by the median step, so that regularly spaced values leave no gaps.
    median_step = steps[len(steps) // 2]
    bucket_count = int(min(width_max, max(2, round((high - low) / median_step) + 1)))
    buckets: list[list[float]] = [[] for _ in range(bucket_count)]
    for position, value in zip(positions, values, strict=True):
        if value is not None:
            buckets[round((position - low) / (high - low) * (bucket_count - 1))].append(value)
    return [_mean(bucket) for bucket in buckets]


def _mean(values: list[float]) -> float | None:
    # Divide first, because the sum of large floats could overflow.
    return sum(value / len(values) for value in values) if values else None


def _format_axis_labels(x_values: Any) -> tuple[str, str]:
    """Return labels for the first and the last x value."""
    if not pa.types.is_timestamp(x_values.type):
        first, last = x_values[0].as_py(), x_values[-1].as_py()
        return format_pair(first, last) if isinstance(first, float) else (str(first), str(last))
    naive = x_values.cast(pa.timestamp("us"))
    if x_values.type.tz not in (None, "UTC"):
        ends = [_to_local_time(value.value, x_values.type.tz) for value in (naive[0], naive[-1])]
        naive = pa.array(ends, pa.timestamp("us"))
    left, right = (str(value.cast(pa.string()).as_py()) for value in (naive[0], naive[-1]))
    if naive[-1].value - naive[0].value >= _FRACTIONS_BELOW_US:
        left, right = (text.partition(".")[0] for text in (left, right))
    return left, right


def _to_local_time(time_us: int, timezone: str) -> int:
    # Arrow would use the system's rules of the zone, which may differ from those of the query.
    try:
        offset = datetime.fromtimestamp(time_us // 1_000_000, load_zone(timezone)).utcoffset() or timedelta()
    except OverflowError, ValueError:
        return time_us  # As in tables, a time outside the years 1 to 9999 stays in UTC.
    return time_us + offset // timedelta(microseconds=1)
