"""Describe a plan for the user, in words or as the equivalent command-line options."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from edgewater.file_formats.plan import FileOptions, Plan, TimePlan
from edgewater.file_formats.reading.local_times import parse_timezone
from edgewater.text.escaping import escape_text
from edgewater.text.plurals import count_of

_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 - shown as UTC
_LINES_MAX = 5
_ORDERS = {"dmy": "day first", "mdy": "month first", "ymd": "year first"}
_UNITS = {
    "s": "seconds",
    "ms": "milliseconds",
    "us": "microseconds",
    "ns": "nanoseconds",
    "days": "days",
    "ticks": "ticks",
}


def format_timestamp(us: int) -> str:
    """Format microseconds since 1970 as a UTC date and time."""
    return (_EPOCH + timedelta(microseconds=us)).isoformat(" ")


def format_zoned_timestamp(us: int, zone: str) -> str:
    """Format microseconds since 1970 on the clock of `zone`, with the abbreviation that tells autumn's hours apart."""
    try:
        local = (_EPOCH + timedelta(microseconds=us)).replace(tzinfo=UTC).astimezone(parse_timezone(zone))
    except OverflowError:  # The local day is beyond the years 1 to 9999.
        return f"{format_timestamp(us)} UTC"
    return f"{local.replace(tzinfo=None)} {local.tzname()}"


def format_date_in_words(us: int) -> str:
    """Format a date with the name of its month, so that day and month cannot be confused."""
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
    table = plan.table
    time = plan.time

    file_details = [table.format]
    if table.format == "csv":
        delimiter_names = {
            "\t": "tabs",
            "spaces": "spaces",
            "wide": "two or more spaces",
            ",": "commas",
            ";": "semicolons",
        }
        file_details = [
            f"delimited by {delimiter_names.get(table.delimiter, table.delimiter)}",
            table.encoding,
            f"rows from line {table.first_line}",
        ]
    if table.packed:
        file_details.append(f"compressed with {table.packed}")
    if table.member:
        file_details.append(table.member)

    lines = [
        f"file      {', '.join(file_details)}; {count_of(plan.row_count, 'row')}",
        f"time      {_describe_time(plan, time)}",
        f"          {format_timestamp(plan.first_us)} to {format_timestamp(plan.last_us)} UTC",
    ]
    if plan.device_index is not None:
        lines.append(f"device    {table.header[plan.device_index]}")
    if plan.name_index is not None:
        lines.append(f"names     in column {' and '.join(table.header[index] for index in plan.name_indexes)}")

    for index, column in enumerate(plan.columns):
        details = [column.unit] if column.unit else []
        if column.texts:
            details.append("texts")
        elif column.decimal == ",":
            details.append("decimal comma")
        label = "readings" if index == 0 else ""
        suffix = f"  ({', '.join(details)})" if details else ""
        lines.append(f"{label:<10}{column.name}{suffix}")

    lines += [f"note      {note}" for note in plan.notes]
    lines += [f"left out  {part}" for part in plan.left_out]
    return "\n".join(map(escape_text, lines))


def describe_assumptions(plan: Plan) -> list[str]:
    """Return a few indented lines with the assumptions of a plan and the parts of the file that it leaves out."""
    lines = []
    for label, texts in (("note", plan.notes), ("left out", plan.left_out)):
        lines += [f"  {label}: {escape_text(text)}" for text in texts[:_LINES_MAX]]
        if len(texts) > _LINES_MAX:
            lines.append(f"  {label}: {len(texts) - _LINES_MAX} more, which --preview lists")
    return lines


def _describe_time(plan: Plan, time: TimePlan) -> str:
    names = " and ".join(plan.table.header[index] or f"column {index + 1}" for index in time.indexes)
    details = [_ORDERS[time.order]] if time.order else []
    if time.interval_us:
        details.append(
            f"intervals of {count_of(time.interval_us // 60_000_000, 'minute')}, counted from {time.first_interval}"
        )
    if time.unit:
        since = format_timestamp(time.start_us) if time.counted or time.start_us else "1970"
        details.append(f"{_UNITS[time.unit]} since {since}")
    details.append(time.zone)
    return f"{names} ({', '.join(details)})"


def plan_to_arguments(plan: Plan, options: FileOptions | None = None) -> list[str]:
    """Return the command-line options that state the decisions of a plan, which was made with `options`, explicitly."""
    options = options or FileOptions()
    table = plan.table
    time = plan.time
    header = [name or f"column {number}" for number, name in enumerate(table.header, start=1)]

    words = [part for index in time.indexes for part in ("--time", header[index])]
    if time.order:
        words += ["--date-order", time.order]
    if time.unit and time.unit != "ticks":
        words += ["--time-unit", time.unit]
    if time.interval_us:
        words += ["--interval", str(time.interval_us // 60_000_000)]
    if time.counted:
        words += ["--start", format_timestamp(time.start_us).replace(" ", "T") + ("" if time.parts else "Z")]
    words += ["--timezone", time.zone]
    if options.repeated_hour:
        words += ["--repeated-hour", options.repeated_hour]

    if plan.device_index is not None:
        words += ["--device-column", header[plan.device_index]]
    if plan.name_index is not None:
        words += ["--name-column", "+".join(header[index] for index in plan.name_indexes)]
    if plan.name_index is not None and len(plan.columns) == 1:
        words += ["--value-column", header[plan.columns[0].index]]
    else:
        words += [part for name in options.columns for part in ("--columns", name)]

    words += [part for name in options.texts for part in ("--texts", name)]

    detected = [mark for column in plan.columns for mark in column.missing.split()]
    given = {mark.rpartition("=")[2] for mark in options.missing}
    for mark in dict.fromkeys([*options.missing, *(mark for mark in detected if mark not in given)]):
        words += [f"--missing={mark}"]
    if options.total_row:
        words += ["--total-row", options.total_row]
    words += [part for check in options.accept for part in ("--accept", check)]

    decimal_separators = {column.decimal for column in plan.columns if not column.texts}
    if table.format == "csv":
        words += ["--delimiter", {"\t": "tab"}.get(table.delimiter, table.delimiter), "--encoding", table.encoding]
        common_separator = next(iter(decimal_separators)) if len(decimal_separators) == 1 else ""
        if decimal := options.decimal or common_separator:
            words += ["--decimal", decimal]
    if options.header_line:
        words += ["--header-line", options.header_line]
    if table.format == "excel":
        words += ["--sheet", table.member]
    return words
