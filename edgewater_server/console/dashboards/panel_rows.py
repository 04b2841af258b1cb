"""Turn the data of a panel of readings into the rows of a file. The page Charts shares the rows of lines and states."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import pyarrow as pa

from .table_labels import describe_excess

Row = dict[str, Any]
"""Cells by the names of their columns, with times in Unix seconds."""

_KEY_COLUMNS = ("ts", "device", "label", "name")
_TIME_COLUMNS = ("ts", "until")
_SCHEMA = pa.schema(
    {
        **dict.fromkeys(_TIME_COLUMNS, pa.int64()),
        **dict.fromkeys(("device", "label", "name", "unit"), pa.string()),
        **dict.fromkeys(("value", "use", "mean", "min", "max"), pa.float64()),
        "count": pa.int64(),
        "state": pa.string(),
        "duration_s": pa.float64(),
        **dict.fromkeys(("quality", "beyond_limits"), pa.string()),
    }
)


def build_table(rows: Iterable[Row], timezone: str) -> pa.Table:
    """Return the rows in order of time, without the columns that none of them fills."""
    table = pa.Table.from_pylist([_count_microseconds(row) for row in rows], _SCHEMA)
    table = table.sort_by([(column, "ascending") for column in ("ts", "device", "name")])
    for index, column in enumerate(_TIME_COLUMNS):
        table = table.set_column(index, column, table[column].cast(pa.timestamp("us", timezone)))

    filled = [name for name in _SCHEMA.names if name in _KEY_COLUMNS or table[name].null_count < table.num_rows]
    return table.select(filled)


def _count_microseconds(row: Row) -> Row:
    return row | {column: round(row[column] * 1e6) for column in _TIME_COLUMNS if row.get(column) is not None}


def iterate_panel_rows(result: Mapping[str, Any], start_s: int, end_s: float) -> Iterator[Row]:
    """Yield the rows of a chart, value, gauge, state or total that `query_dashboard()` has computed for a range."""
    for line in result.get("lines", ()):
        yield from _label_rows(line, iterate_line_rows(line, start_s))
    for counter in result.get("counters", ()):
        yield from _label_rows(counter, map(_describe_bar, counter["bars"]))
    for history in result.get("states", ()):
        yield from _label_rows(history, iterate_state_rows(history))
    for item in result.get("values", ()):
        yield from _label_rows(item, _iterate_value_rows(item, start_s, end_s))


def _label_rows(reading: Mapping[str, Any], rows: Iterable[Row]) -> Iterator[Row]:
    labels = {key: reading[key] or None for key in ("device", "label", "name", "unit")}
    limits = reading["low"], reading["high"]
    for row in rows:
        excesses = {column: describe_excess(row.get(column), limits) for column in ("value", "min", "max")}
        marks = [f"{column} {excess}" for column, excess in excesses.items() if excess]
        yield labels | row | {"beyond_limits": "; ".join(marks) or None}


def iterate_line_rows(buckets: Mapping[str, Any], start_s: int) -> Iterator[Row]:
    """Yield a row for each interval of a line that has a value."""
    columns = [buckets[key] for key in ("at", "count", "sum", "min", "max")]
    for at, count, total, lowest, highest in zip(*columns, strict=True):
        mean = None if total is None else total / count
        yield {"ts": max(at, start_s), "mean": mean, "min": lowest, "max": highest, "count": count}


def iterate_state_rows(history: Mapping[str, Any]) -> Iterator[Row]:
    """Yield a row for each interval of a state of numbers, or for each text in each interval."""
    for step in history["steps"]:
        ts = round(step["from"])
        if "mean" in step:
            known_s = sum(seconds for _, seconds in step["durations"])
            yield {"ts": ts, "mean": step["mean"], "min": step["min"], "max": step["max"], "duration_s": known_s}
        else:
            for state, seconds in step["durations"]:
                yield {"ts": ts, "state": "(others)" if state is None else state, "duration_s": seconds}


def _iterate_value_rows(item: Mapping[str, Any], start_s: int, end_s: float) -> Iterator[Row]:
    if "use" in item:
        yield _describe_total(item["use"], start_s, end_s)
    elif "history" in item:
        yield from iterate_state_rows(item["history"])
    elif "timeline" in item:
        # A bucket before the range has the state with which it starts, unless the first bucket replaces that.
        buckets = {max(bucket["at"], start_s): bucket for bucket in item["timeline"]}
        for at_s, bucket in buckets.items():
            is_mixed = bucket["is_mixed"] and bucket["at"] >= start_s
            yield _describe_value(at_s, bucket["state"]) | {"quality": "mixed" if is_mixed else None}
    else:
        yield _describe_value(item["at"], item["value"])


def _describe_value(at_s: float | None, value: float | str | None) -> Row:
    return {"ts": at_s, "state" if isinstance(value, str) else "value": value}


def _describe_bar(bar: Mapping[str, Any]) -> Row:
    quality = f"{bar['quality']}, guessed" if bar["is_guessed"] else bar["quality"]
    return {"ts": round(bar["from"]), "until": round(bar["to"]), "use": bar["use"], "quality": quality}


def _describe_total(use: Mapping[str, Any], start_s: int, end_s: float) -> Row:
    if use["total"] is None:
        quality = "unknown"
    elif use["unknown_s"]:
        quality = "partial"
    else:
        quality = "estimated" if use["is_estimated"] else "measured"
    return _describe_bar({**use, "from": start_s, "to": end_s, "use": use["total"], "quality": quality})
