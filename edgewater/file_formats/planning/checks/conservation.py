"""Check that everything in a file is imported or reported as left out, and ask if much is left out."""

from __future__ import annotations

import re
from collections import Counter

from edgewater.errors import quote_value
from edgewater.file_formats.planning.column_names import describes_rows, is_measurement
from edgewater.file_formats.planning.columns import ClassifiedColumn
from edgewater.file_formats.reading.cell_kinds import classify_cell, is_time_name, is_unix_time
from edgewater.file_formats.reading.number_formats import cell_shape
from edgewater.file_formats.reading.timestamp_parser import TimestampParser
from edgewater.text.plurals import count_of

from .census import count_json_leaves, leaf_kind
from .evidence import Evidence, list_names, option_answer
from .row_sample import Row

_LARGE_SHARE = 0.05
_FEW_ROWS = 2
"""So many rows may be damaged in any file, for example the first and the last."""
_FEW_LEAVES = 10
_REST = "import the rest"


def _is_large(count: int, imported: int, few: int = _FEW_ROWS) -> bool:
    return count > few and count > _LARGE_SHARE * (count + imported)


def check_content_outside_rows(evidence: Evidence) -> None:
    """Compare the cells of all rows with an independent count of the file."""
    if evidence.plan.table.format == "json":
        _check_json_leaves(evidence)
        return

    table = evidence.plan.table
    census = evidence.census
    rows = evidence.sample.count

    # A user who names the header's line skips what is above it, but nothing below it.
    unread_count = table.first_line - 1 - int(evidence.options.header_line or 0)
    unread = census.above[-unread_count:] if unread_count > 0 else []
    data = [line for line in unread if _looks_like_data(line, table.delimiter)]
    if _is_large(len(data), rows):
        subject = (
            f"the table begins on line {table.first_line}, but {count_of(len(data), 'line')} above it "
            f"have times and numbers too, such as {quote_value(data[0])}; save each table as a file of its own"
        )
        evidence.ask("left-out", subject, [], _REST)

    titles = len(census.above) - any(table.header) - any(table.units)
    if titles > 0:
        evidence.left_out.append(f"{count_of(titles, 'line')} above the table, from {quote_value(census.above[0])}")

    if census.comments:
        comments = f"{count_of(census.comments, 'line')} taken as comments, such as {quote_value(census.first_comment)}"
        if _is_large(census.comments, rows) and _looks_like_data(census.first_comment.lstrip("#/"), table.delimiter):
            evidence.ask("left-out", f"it has {comments}, which has a time and numbers", [], _REST)
        evidence.left_out.append(comments)

    if table.format == "csv":
        _check_digits(evidence)


def _looks_like_data(line: str, delimiter: str) -> bool:
    """Return True if the line has a time and a number. It may be from a table with another delimiter."""
    own = f"[\t{re.escape(delimiter)}]" if len(delimiter) == 1 else r"\s+"
    for separator in (own, ";", ","):
        cells = [cell.strip("\"' ") for cell in re.split(separator, line)]
        kinds = {"time" if is_unix_time(cell) else classify_cell(cell) for cell in cells}
        if kinds >= {"time", "number"}:
            return True
    return False


def _check_digits(evidence: Evidence) -> None:
    profiles = evidence.profile.columns
    if any(profile.other_cells for profile in profiles):
        return  # The profile has too many shapes to know their digits.
    in_cells = sum(shape.count("9") * count for profile in profiles for shape, count in profile.shapes.items())
    lost = evidence.census.digits - in_cells - evidence.sample.malformed_digits
    footer_line = evidence.plan.table.footer_line
    if lost > 0:
        place = f"from line {footer_line} on, below the table" if footer_line else "outside the cells of the table"
        finding = f"{lost:,} of the file's {evidence.census.digits:,} digits are {place}"
        if _is_large(lost, in_cells, 100 if footer_line else _FEW_LEAVES):
            evidence.ask("left-out", finding, [], _REST)
        elif not footer_line:
            evidence.left_out.append(finding)


def _check_json_leaves(evidence: Evidence) -> None:
    leaves = count_json_leaves(evidence.path, evidence.plan.table)
    lost: Counter[str] = Counter()
    for (_, kind), count in leaves.items():
        lost[kind] += count
    numbers = lost.total() - lost["text"]
    names = {part for column in evidence.columns for part in cell_shape(column.name).split(".")}
    unused = [key for key, _ in leaves if key and not names.issuperset(key.split("."))]

    # Subtract the leaves that became cells. What remains is in no row.
    for column in evidence.columns:
        lost["text"] -= column.survey.other_cells + 1  # The name may have been a leaf, too.
        # A field beside the list of rows is copied into each row. It must not make up for other leaves.
        leaf_key = cell_shape(column.name).rpartition(".")[2]
        own = sum(count for (key, _), count in leaves.items() if key == leaf_key)
        for shape, count in column.survey.shapes.items():
            if shape.strip():
                lost[leaf_kind(shape)] -= min(count, own) if own and len(column.survey.distinct) == 1 else count
    lost = +lost  # This drops the counts of zero and below.
    if not lost:
        return

    examples = f", such as {', '.join(map(quote_value, list(dict.fromkeys(unused))[:4]))}" if unused else ""
    finding = f"{lost.total():,} of the file's {count_of(leaves.total(), 'value')} are in no row{examples}"
    lost_numbers = lost.total() - lost["text"]
    if _is_large(lost_numbers, numbers - lost_numbers, min(_FEW_LEAVES, evidence.sample.count)):
        evidence.ask("left-out", finding, [], _REST)
    else:
        evidence.left_out.append(finding)


def check_unreadable_rows(evidence: Evidence) -> None:
    """Report the rows that go to the dead letters. Ask if they are many, or if one is the header of another table."""
    sample = evidence.sample
    plan = evidence.plan
    last_line = sample.last.line if sample.last else 0
    untimed = evidence.pad(sample.untimed)

    for row in untimed:
        if row.line < last_line and _is_other_header(evidence, row):
            subject = (
                f"line {row.line} is the header of another table, {quote_value(', '.join(row.cells))}; "
                "save each table as a file of its own"
            )
            evidence.ask("header", subject, [], "import its rows under the names of the first header")
            break

    findings = []
    if untimed:
        reason = TimestampParser(plan.time).explain_invalid([untimed[0].cells[index] for index in plan.time.indexes])
        findings.append(
            f"{count_of(sample.untimed_count, 'row')} without a valid time (line {untimed[0].line}: {reason})"
        )
    if sample.malformed:
        first = sample.malformed[0]
        findings.append(f"{count_of(sample.malformed_count, 'malformed line')} (line {first.row}: {first.reason})")

    nameless = 0
    if plan.device_index is not None:
        shapes = evidence.columns[plan.device_index].survey.shapes
        empty_cells = sum(count for shape, count in shapes.items() if not shape.strip())
        already_counted = evidence.profile.rows - sample.count  # These are the rows without a time.
        nameless = max(0, empty_cells - already_counted)
    if nameless:
        findings.append(f"{count_of(nameless, 'row')} without a device")

    # A few lines that start with a word below the last row are a summary, not lost rows.
    starts = [(row.line, evidence.time_text(row)) for row in untimed]
    starts += [(bad.row, bad.text) for bad in sample.malformed]
    summary = sum(line > last_line and not re.match(r"\W*\d|.*\d:\d\d", text) for line, text in starts)
    lost = sample.untimed_count + sample.malformed_count + nameless
    if summary <= 20:
        lost -= summary

    readable = sample.count - nameless
    if _is_large(lost, readable):
        subject = f"only {count_of(readable, 'row')} can be read; it has {' and '.join(findings)}"
        evidence.ask("left-out", subject, [], f"{_REST}, and send these to the dead letters")
    else:
        evidence.left_out += findings


def _is_other_header(evidence: Evidence, row: Row) -> bool:
    time_cell = row.cells[evidence.plan.time.indexes[0]].strip()
    names = [row.cells[column.index].strip() for column in evidence.plan.columns]
    units = evidence.plan.table.units
    return (
        (time_cell == evidence.time_columns[0].name or is_time_name(time_cell))
        and any(classify_cell(name) == "word" for name in names)
        and not any(classify_cell(cell) == "time" for cell in row.cells)
        and tuple(cell.strip() for cell in row.cells) != units
        and row.line > evidence.first_rows[0].line
    )


def check_columns_left_out(evidence: Evidence) -> None:
    """Report the columns that have no role. Ask if they hold measurements and the user did not choose the columns."""
    plan = evidence.plan
    options = evidence.options
    imported = {column.index for column in plan.columns}
    columns = [column for column in evidence.other_columns if column.index not in imported]
    if not columns:
        return
    if options.columns or options.value_column:
        reason = "not chosen"
    elif plan.name_index is None:
        reason = "it numbers the rows"
    else:
        reason = f"each row is a reading named by {quote_value(evidence.columns[plan.name_index].name)}"
        if measured := [column for column in columns if is_measurement(column) or _has_own_values(evidence, column)]:
            names = [column.name for column in plan.columns] + [column.name for column in measured]
            answer = option_answer("columns", names, f"import all of them, as NAME.{names[0]}, NAME.{names[-1]}")
            subject = f"{reason}, but there are more values in {list_names(measured)}"
            evidence.ask("left-out", subject, [answer], f"import only {list_names(plan.columns)}")
    evidence.left_out.append(f"{list_names(columns)}: {reason}")


def _has_own_values(evidence: Evidence, column: ClassifiedColumn) -> bool:
    """Return True if a column that a long format leaves out behaves like readings, and not like their attributes.

    It does if it fills the rows that have no other value, or if it changes within a series, unlike a location.
    """
    if describes_rows(column) or not evidence.plan.header[column.index].strip():
        return False
    rows = [row for row in evidence.rows if classify_cell(row.cells[column.index]) != "missing"]
    alone = sum(
        all(classify_cell(row.cells[plan.index]) == "missing" for plan in evidence.plan.columns) for row in rows
    )
    if 2 * alone > len(rows) and len(rows) < len(evidence.rows):
        return True
    first_cells: dict[tuple[str, ...], str] = {}
    changed = 0
    for row in rows:
        cell = row.cells[column.index]
        changed += cell != first_cells.setdefault(evidence.series(row), cell)
    return _is_large(changed, len(evidence.rows) - changed)
