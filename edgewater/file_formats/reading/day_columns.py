"""Read a table that has a row for each day and a column for each time of day, as many meters' exports have.

Climate records have a row for each year and a column for each month, or likewise for the days of a month.

Each of those cells becomes a row with its part of the time, the value, and the other cells of its line.
"""

from __future__ import annotations

import itertools
import re
from collections import defaultdict
from collections.abc import Sequence

import msgspec

from edgewater.file_formats.plan import DayColumns, FileOptions, TableFormat
from edgewater.text.date_formats import DAY_US, classify_time, parse_time_of_day

_SUMMARY_NAME = re.compile(r"(?i)(?<![a-z])(total|sum|summe|gesamt|max(imum)?|min(imum)?|avg|average|mean)(?![a-z])")
_INTERVAL_NAME = re.compile(r"period|interval|slot|hour|stunde|block", re.IGNORECASE)
_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_INTERVALS_PER_DAY = {24, 25, 48, 50, 96, 100, 144, 288}


def detect_day_columns(table: TableFormat, options: FileOptions, notes: list[str]) -> TableFormat:
    """Return the table with `day_columns` and its new header, or unchanged if it has no such columns."""
    header = table.header
    name = "time of day"
    labels = _clock_labels(header)
    if not labels and options.interval:
        name = "interval"
        labels = numbered_intervals(header)
    if not labels:
        name, labels = _calendar_labels(header)
    if not labels or table.pairs or table.export or table.format not in {"csv", "excel"}:
        return table

    others = [index for index in range(len(header)) if index not in labels]
    kept = [index for index in others if not _SUMMARY_NAME.search(header[index])]
    if name in {"month", "day"}:
        kept = [index for index in kept if index < min(labels)]  # Seasons and annual means follow the months.

    first, *_, last = (header[index] for index in labels)
    notes.append(f"the columns {first} to {last} give the {name} of each cell, and their readings are named 'value'")
    if summaries := [header[index] for index in others if index not in kept and header[index].strip()]:
        notes.append(f"left out as summaries of each line: {', '.join(summaries)}")

    columns = DayColumns(header=header, times=tuple(labels.items()), kept=tuple(kept))
    names = (name, "value", *(header[index] for index in kept))
    return msgspec.structs.replace(table, header=names, units=(), day_columns=columns)


def _clock_labels(header: Sequence[str]) -> dict[int, str]:
    """Return the time of day for each column that is named after one, provided that they rise through one day."""
    labels = {index: name for index, name in enumerate(header) if classify_time(name).what == "clock"}
    times = [parse_time_of_day(name).us for name in labels.values()]
    if len(times) < 3:
        return {}
    if times[-1] == 0:
        labels[max(labels)] = "24:00"
        times[-1] = DAY_US
    return labels if all(a < b for a, b in itertools.pairwise(times)) else {}


def _calendar_labels(header: Sequence[str]) -> tuple[str, dict[int, str]]:
    """Return "month" or "day", and its number for each column of a whole year or month beside a column of years."""
    names = [name.strip().lower() for name in header]
    if not {"year", "yyyy", "yr", "jahr"} & set(names) or any(re.search("date|time|day$", name) for name in names):
        return "", {}
    months = {index: str(_MONTHS.index(name[:3]) + 1) for index, name in enumerate(names) if name[:3] in _MONTHS}
    if list(months.values()) == [str(number) for number in range(1, 13)]:
        return "month", months
    days = _longest_series(header)
    is_month = "month" in names and list(days.values()) == [str(number) for number in range(1, 32)]
    return "day", days if is_month else {}


def _longest_series(header: Sequence[str]) -> dict[int, str]:
    """Return the number in each name of the longest series of names that differ only in it."""
    series: defaultdict[str, dict[int, str]] = defaultdict(dict)
    for index, name in enumerate(header):
        if match := re.fullmatch(r"(\D*)(\d{1,3})(\D*)", name):
            series[f"{match[1]}#{match[3]}"][index] = str(int(match[2]))
    return max(series.values(), key=len, default={})


def numbered_intervals(header: Sequence[str]) -> dict[int, str]:
    """Return the number of each column in a series such as H1 to H24, if it could be the intervals of a day."""
    labels = _longest_series(header)
    numbers = list(map(int, labels.values()))
    if len(numbers) not in _INTERVALS_PER_DAY or numbers != list(range(min(numbers[0], 1), numbers[-1] + 1)):
        return {}
    has_own_column = any(_INTERVAL_NAME.fullmatch(name) for name in header)
    return {} if has_own_column else labels


def spread_cells(
    day: DayColumns, columns: Sequence[Sequence[str]], lines: Sequence[int]
) -> tuple[list[Sequence[str]], list[int]]:
    """Return the columns and the line numbers of the rows that these lines give. An empty cell gives no row."""
    cells = [
        (row, label, cell)
        for row, values in enumerate(zip(*(columns[index] for index, _ in day.times), strict=True))
        for (_, label), cell in zip(day.times, values, strict=True)
        if cell.strip()
    ]
    rows = [row for row, _, _ in cells]
    kept = [[columns[index][row] for row in rows] for index in day.kept]
    return [[label for _, label, _ in cells], [cell for _, _, cell in cells], *kept], [lines[row] for row in rows]
