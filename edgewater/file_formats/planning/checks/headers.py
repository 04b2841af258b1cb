"""Check that the line taken as the header really names the columns."""

from __future__ import annotations

import calendar
import re
from collections import defaultdict

from edgewater.errors import quote_value
from edgewater.file_formats.planning.ambiguity import Answer
from edgewater.file_formats.reading.cell_kinds import classify_cell, is_time_heading
from edgewater.file_formats.reading.day_columns import numbered_intervals
from edgewater.file_formats.reading.number_formats import split_unit

from .evidence import Evidence, list_names, option_answer
from .times import are_at_midnight

_COUNTS_OF_PERIODS = {12, 23, 24, 25, 28, 29, 30, 31, 46, 48, 50, 92, 96, 100, 144, 288}
"""The numbers of months in a year, days in a month and intervals in a day."""
_NEAR_LINES = 4
_MONTHS = {name.lower() for name in calendar.month_abbr[1:]}


def check_header(evidence: Evidence) -> None:
    """Ask if values have no name, or if their names look like data or like units."""
    plan = evidence.plan
    header = evidence.plan.header
    if plan.name_index is not None or evidence.options.columns:
        return

    unnamed = [column for column in plan.columns if not header[column.index]]
    named = [column.name for column in plan.columns if column not in unnamed]
    above = evidence.census.above
    # One gap in a header on the first line is harmless, unless its cells could be the decimals of the column before.
    is_gap = len(unnamed) == len(above) == 1 and named and not _could_be_decimals(evidence, unnamed[0].index)
    if unnamed and (any(header) or above) and not is_gap and not evidence.options.header_line:
        example = next(iter(evidence.columns[unnamed[0].index].examples), "")
        subject = f"there are values such as {quote_value(example)} without a header, in {list_names(unnamed)}"
        if not any(header):
            subject += f"; the line above them, {quote_value(above[-1])}, does not fit them"
        answers = [option_answer("columns", named, "leave them out")] if 0 < len(named) <= 20 else []
        if not any(header) and _could_be_names(above[-1], plan.table.delimiter):
            answers += _header_line_answers(evidence, 1)
        evidence.ask("header", subject, answers, f"import them as {quote_value(unnamed[0].name)}")
    elif unnamed:
        evidence.notes.append(f"values without a header are named after their position: {list_names(unnamed)}")

    names = [header[column.index].strip() for column in plan.columns if column not in unnamed]
    shown = quote_value(", ".join(header))
    time_name = header[plan.time.indexes[0]]
    is_time = classify_cell(time_name) == "time" or re.fullmatch(r"\d[\d\WTZ]{5,}", time_name)
    if time_name and is_time and any(classify_cell(name) == "number" for name in names):
        answers = [option_answer("header_line", ["0"], "the file has no header")]
        evidence.ask("header", f"the header {shown} looks like a row of data", answers, "these are the names")
    elif not evidence.options.header_line and (odd := _find_implausible_name(evidence, names)):
        answers = [option_answer("header_line", ["0"], "the table has no header")]
        subject = f"the line taken as the header, {shown}, may be a note: {quote_value(odd)} is an unlikely name"
        evidence.ask("header", subject, answers, "these are the names")

    has_names_above = (
        len(above) > 1 and not any(plan.table.units) and len(re.findall(r"[^,;\t|]+", above[-2])) >= len(header)
    )
    if names and has_names_above and not evidence.options.header_line and all(map(_is_unit, names)):
        subject = f"the header {shown} looks like units, below the line {quote_value(above[-2])}"
        evidence.ask("header", subject, _header_line_answers(evidence, 2), "these are the names")


def _find_implausible_name(evidence: Evidence, names: list[str]) -> str:
    """Return a name which suggests that the header is a title or a setting that happens to be as wide as the rows."""
    plan = evidence.plan
    above = evidence.census.above
    if plan.table.format not in {"csv", "excel"} or plan.table.export or plan.table.day_columns:
        return ""
    cells = [cell.strip() for cell in plan.header if cell.strip()]
    if assignment := next((cell for cell in cells if cell.startswith("=") or cell == ":"), ""):
        return assignment
    kinds = {name: classify_cell(name) for name in names}
    values = [name for name in names if kinds[name] in {"number", "time"}]
    time_names = [plan.header[index].strip() for index in plan.time.indexes]
    # Depths and wavelengths are fair names, in a line that is next to the rows and also names the time.
    is_distant = len(above) > _NEAR_LINES and not any(
        all(cell in line for cell in cells) for line in above[-_NEAR_LINES:]
    )
    is_untimed = len(above) > 1 and any(time_names) and not any(map(is_time_heading, time_names))
    is_setting = any(name.endswith((":", "=")) for name in time_names)
    return values[0] if values and (is_setting or is_untimed or (is_distant and "time" in kinds.values())) else ""


def _could_be_names(line: str, delimiter: str) -> bool:
    kinds = [*map(classify_cell, line.split(delimiter if len(delimiter) == 1 else None))]
    return "time" not in kinds and kinds.count("number") <= kinds.count("word")


def _header_line_answers(evidence: Evidence, lines_above: int) -> list[Answer]:
    line = evidence.plan.table.first_line - lines_above
    return [option_answer("header_line", [str(line)], f"line {line} has the names")] if line > 0 else []


def _could_be_decimals(evidence: Evidence, index: int) -> bool:
    pair = evidence.columns[max(0, index - 1) : index + 1]
    return all(column.numbers and all(cell.lstrip("-").isdigit() for cell in column.number_examples) for column in pair)


def _is_unit(name: str) -> bool:
    return bool(split_unit("9" + name.strip("[]() "))[1]) or re.fullmatch(r"\[.*\]|\(.*\)|-", name) is not None


def check_times_as_names(evidence: Evidence) -> None:
    """Ask if the columns are the hours of a day, the days of a month or the like, and not different readings."""
    columns = evidence.numeric_plans
    numbered: defaultdict[str, list[str]] = defaultdict(list)
    for column in columns:
        numbered[re.sub(r"\d+", "9", column.name)].append(column.name)

    periods = [names for shape, names in numbered.items() if "9" in shape and len(names) in _COUNTS_OF_PERIODS]
    periods += [names for names in numbered.values() if len(names) > 2 and classify_cell(names[0]) == "time"]
    if len(months := [column.name for column in columns if column.name[:3].lower() in _MONTHS]) >= 12:
        periods.append(months)

    # The export of a day that is not over has empty columns for its later hours.
    intervals = numbered_intervals(evidence.plan.header)
    if any(column.index in intervals for column in columns):
        periods.append([evidence.plan.header[index] for index in intervals])
    if not periods or not are_at_midnight(evidence):
        return

    names = periods[0]
    subject = f"the columns {quote_value(names[0])} to {quote_value(names[-1])} look like parts of each row's period"
    answers = []
    if intervals:
        minutes = 60 // (len(intervals) // 24)
        meaning = f"{names[0]} begins at 00:00, each has {minutes} minutes"
        answers.append(option_answer("interval", [str(minutes)], meaning))
    else:
        subject += "; if they are, save the file with a row for each, and its time and value in two columns"
    evidence.ask("header", subject, answers, "each of them is a reading of its own")
