"""A plan in words, and as the options that say the same."""

from __future__ import annotations

from datetime import datetime, timedelta

from edgewater.text.escaping import escaped

from .plan import Plan, TimePlan

__all__ = ["day_text", "describe_plan", "plan_to_arguments", "time_text"]

_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 - shown as UTC
_ORDERS = {"dmy": "day first", "mdy": "month first", "ymd": "year first"}
_UNITS = {
    "s": "seconds",
    "ms": "milliseconds",
    "us": "microseconds",
    "ns": "nanoseconds",
    "days": "days",
    "ticks": "ticks",
}


def time_text(us: int) -> str:
    """A time in UTC for people."""
    return (_EPOCH + timedelta(microseconds=us)).isoformat(" ")


def day_text(us: int) -> str:
    """A day with its month in words, which no order can confuse."""
    day = _EPOCH + timedelta(microseconds=us)
    months = [
        "January",
        "February",
        "March",
        "April",
        "May",
        "June",
        "July",
        "August",
        "September",
        "October",
        "November",
        "December",
    ]
    return f"{day.day} {months[day.month - 1]} {day.year}"


def describe_plan(plan: Plan) -> str:
    """Return the decisions of a plan for the user to read, one on each line."""
    table, time = plan.table, plan.time
    where = [table.format]
    if table.format == "csv":
        marks = {"\t": "tabs", "spaces": "spaces", "wide": "two or more spaces", ",": "commas", ";": "semicolons"}
        where = [
            f"cells between {marks.get(table.delimiter, table.delimiter)}",
            table.encoding,
            f"rows from line {table.first_line}",
        ]
    if table.packed:
        where.append(f"packed with {table.packed}")
    if table.member:
        where.append(table.member)
    lines = [
        f"file      {', '.join(where)}; {plan.row_count:,} rows",
        f"time      {_time(plan, time)}",
        f"          {time_text(plan.first_us)} to {time_text(plan.last_us)} UTC",
    ]
    if plan.device_index is not None:
        lines.append(f"device    {table.header[plan.device_index]}")
    if plan.name_index is not None:
        lines.append(f"names     in column {table.header[plan.name_index]}")
    for at, column in enumerate(plan.columns):
        details = [column.unit] if column.unit else []
        details += ["texts"] if column.texts else ["decimal comma"] if column.decimal == "," else []
        lines.append(
            ("readings  " if not at else " " * 10) + column.name + (f"  ({', '.join(details)})" if details else "")
        )
    lines += [f"note      {note}" for note in plan.notes]
    return "\n".join(map(escaped, lines))


def _time(plan: Plan, time: TimePlan) -> str:
    names = " and ".join(plan.table.header[index] or f"column {index + 1}" for index in time.indexes)
    details = [_ORDERS[time.order]] if time.order else []
    if time.interval_us:
        details.append(f"intervals of {time.interval_us // 60_000_000} minutes, counted from {time.first_interval}")
    if time.unit:
        since = time_text(time.start_us) if time.counted or time.start_us else "1970"
        details.append(f"{_UNITS[time.unit]} since {since}")
    details.append(time.zone)
    return f"{names} ({', '.join(details)})"


def plan_to_arguments(plan: Plan) -> list[str]:
    """Return the command-line options that state the decisions of a plan explicitly."""
    table, time = plan.table, plan.time
    header = [name or f"column {at}" for at, name in enumerate(table.header, start=1)]
    found = [part for index in time.indexes for part in ("--time", header[index])]
    if time.order:
        found += ["--date-order", time.order]
    if time.unit and time.unit != "ticks":
        found += ["--time-unit", time.unit]
    if time.interval_us:
        found += ["--interval", str(time.interval_us // 60_000_000)]
    if time.counted:
        found += ["--start", time_text(time.start_us).replace(" ", "T") + "Z"]
    found += ["--timezone", time.zone]
    if plan.device_index is not None:
        found += ["--device-column", header[plan.device_index]]
    if plan.name_index is not None:
        found += ["--name-column", header[plan.name_index], "--value-column", header[plan.columns[0].index]]
    for mark in dict.fromkeys(mark for column in plan.columns for mark in column.missing.split()):
        found += [f"--missing={mark}"]
    signs = {column.decimal for column in plan.columns if not column.texts}
    if table.format == "csv":
        found += ["--delimiter", {"\t": "tab"}.get(table.delimiter, table.delimiter), "--encoding", table.encoding]
        if len(signs) == 1 and signs != {""}:
            found += ["--decimal", *signs]
    if table.format == "excel":
        found += ["--sheet", table.member]
    return found
