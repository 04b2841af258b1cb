"""Report the cells that are not stored as they are written: missing values, grouped digits, versions and words."""

from __future__ import annotations

import re
import shlex
from collections import Counter, defaultdict
from typing import NamedTuple

from edgewater.errors import quote_value
from edgewater.file_formats.plan import ColumnPlan
from edgewater.file_formats.planning.column_names import name_words
from edgewater.file_formats.planning.columns import ClassifiedColumn
from edgewater.file_formats.reading.cell_kinds import classify_cell
from edgewater.file_formats.reading.number_formats import (
    BOOLEAN_WORDS,
    MISSING_MARKERS,
    cell_shape,
    is_number,
    split_unit,
    strip_affixes,
)
from edgewater.text.plurals import count_of

from .evidence import Evidence, list_names, option_answer

_MARKS_SHOWN = 4
_GROUP = re.compile(r"(?<=9)[^9eE](?=999(?!9))")
_GROUPS_MAX = 4
"""A number with more groups of digits is at least a million millions."""
_DIGITS_GAP = 4
_VERSION = re.compile(r"\d+\.\d+0")
_VERSION_NAME = re.compile(r"\b(version|firmware|fw|revision)\b")
_COORDINATE = re.compile(r"\b(lat|latitude|lon|long|lng|longitude)\b")
_QUALITY = re.compile(r"qual|\bqc\b|status")
_BAD_QUALITY = re.compile(r"(bad|uncertain|invalid|questionable|suspect).*", re.IGNORECASE)
_OPC_GOOD = "192"
_LIST_INDEX = re.compile(r"\.\d+(?=\.)")


def check_missing_words(evidence: Evidence) -> None:
    """Report the cells such as NaN that give no reading, and the columns that have only marks for missing values."""
    plans = {plan.index: plan for plan in evidence.plan.columns}
    roles = {*evidence.plan.time.indexes, *evidence.series_indexes}

    marks: Counter[str] = Counter()
    empty: list[ClassifiedColumn] = []
    for column in evidence.columns:
        plan = plans.get(column.index)
        survey = column.survey
        if column.index in roles or (plan is None and column.filled):
            continue

        own: Counter[str] = Counter()
        for shape, (cell, _) in survey.examples.items():
            is_state = plan is not None and cell.strip() in plan.state_words
            if cell.strip().lower() in MISSING_MARKERS and not is_state:
                own[cell.strip()] += survey.shapes[shape]
        marks += own

        numeric_marks = sum(survey.nines[mark] for mark in plan.missing.split()) if plan else 0
        if (own or numeric_marks) and column.filled <= numeric_marks:
            empty.append(column)

    if marks:
        listed = ", ".join(f"{count:,} {quote_value(mark)}" for mark, count in marks.most_common(_MARKS_SHOWN))
        more = ", ..." * (len(marks) > _MARKS_SHOWN)
        evidence.left_out.append(f"{count_of(marks.total(), 'cell')} marked as missing ({listed}{more})")
    if empty:
        evidence.left_out.append(f"{list_names(empty)}: nothing but marks for missing values")


def check_thousands(evidence: Evidence) -> None:
    """Note the use of thousands separators. Ask if the result is implausible, because a list looks the same."""
    noted: list[tuple[ColumnPlan, str]] = []
    for plan in evidence.numeric_plans:
        sizes = [] if plan.plain else _number_sizes(plan, evidence.columns[plan.index])
        grouped = [size for size in sizes if size.groups > 1]
        if not grouped:
            continue

        digits, groups, cell = max(grouped)
        smaller = max((size.digits for size in sizes if size.digits < digits), default=digits)
        has_decimals = len(re.findall(r"\d+", cell)) > groups
        if not has_decimals and (groups > _GROUPS_MAX or (groups > 2 and digits - smaller >= _DIGITS_GAP)):
            subject = (
                f"column {quote_value(plan.name)} has {quote_value(cell)}, which is a list of numbers or one number "
                f"of {digits} digits"
            )
            cells = {row.cells[plan.index].strip() for row in evidence.rows} | {cell}
            lists = sorted(other for other in cells if cell_shape(other) == cell_shape(cell))
            answers = [option_answer("missing", lists, "no reading there")] if len(lists) <= _MARKS_SHOWN else []
            if others := [other.name for other in evidence.plan.columns if other is not plan]:
                answers.append(option_answer("columns", others, "leave out this column"))
            evidence.ask("extremes", subject, answers, "it is one number")
        noted.append((plan, cell))

    if noted:
        plan, cell = noted[0]
        evidence.notes.append(
            f"{list_names([plan for plan, _ in noted])}: read with thousands separators, "
            f"so {quote_value(cell)} is {evidence.number(plan, cell) or 0:.15g} (--decimal)"
        )


class _NumberSize(NamedTuple):
    """The length of a number before its decimal separator. The longest number sorts last."""

    digits: int
    groups: int
    example: str


def _number_sizes(plan: ColumnPlan, column: ClassifiedColumn) -> list[_NumberSize]:
    """Return the size of each shape of number in the column."""
    sizes = []
    for cell in column.examples:
        shape = split_unit(cell_shape(strip_affixes(cell, plan.affixes)))[0]
        if is_number(shape) and cell not in plan.missing_words:
            decimal = plan.decimal or ("." if shape.rfind(".") > shape.rfind(",") else ",")
            whole = shape.partition(decimal)[0]
            sizes.append(_NumberSize(digits=whole.count("9"), groups=1 + len(_GROUP.findall(whole)), example=cell))
    return sizes


def check_dropped_signs(evidence: Evidence) -> None:
    """Report the signs that change a number's value but are dropped: the comma of 4,5, K for thousands, W for west."""
    for plan in evidence.numeric_plans:
        if plan.plain:
            continue

        cells = [cell for cell in evidence.columns[plan.index].examples if evidence.number(plan, cell)]
        parts = {cell: split_unit(cell_shape(strip_affixes(cell, plan.affixes))) for cell in cells}
        has_bare = any(not unit for _, unit in parts.values())
        first_percentage = next((cell for cell, (_, unit) in parts.items() if unit == "%"), None)
        thousands = {".": ",", ",": r"\."}.get(plan.decimal)

        for cell, (shape, unit) in parts.items():
            finding = (
                f"column {quote_value(plan.name)} has {quote_value(cell)}, which is read as "
                f"{evidence.number(plan, cell) or 0:.15g}"
            )

            if _COORDINATE.search(name_words(plan.name)) and cell[-1] in "SW":
                evidence.notes.append(f"{finding}, without a sign for south or west")
                break
            if has_bare and cell == first_percentage:
                evidence.notes.append(f"{finding}, and numbers without %, which are read as they are")

            # A true thousands separator is followed by exactly three digits.
            has_stray_separator = thousands and re.search(f"{thousands}(?!999(?!9))9", shape)
            if (unit == "K" and has_bare) or has_stray_separator:
                others = [other.name for other in evidence.plan.columns if other is not plan]
                answers = [option_answer("columns", others, "leave out this column")] if others else []
                advice = "if that is wrong, write all its numbers in the same plain way"
                evidence.ask("extremes", f"{finding}; {advice}", answers, "that is right")
                break


def check_bad_quality(evidence: Evidence) -> None:
    """Note that values are imported although a column that is left out marks them as bad."""
    imported = {plan.index for plan in evidence.plan.columns}
    for column in evidence.other_columns:
        if column.index in imported or not _QUALITY.search(name_words(column.name)):
            continue
        cells = sorted({cell.strip() for cell in column.survey.distinct}.union(column.examples))
        bad = [cell for cell in cells if _BAD_QUALITY.fullmatch(cell)]
        if _OPC_GOOD in cells:
            bad += [cell for cell in cells if cell.isdecimal() and float(cell) < float(_OPC_GOOD)]
        if bad:
            evidence.notes.append(
                f"rows with {quote_value(bad[0])} in column {quote_value(column.name)} are imported like the others; "
                "name it and the values with --columns to keep both"
            )


def check_lost_versions(evidence: Evidence) -> None:
    """Note the cells that may be versions, and whose numbers are written in another way."""
    lost = [(plan, cell) for plan in evidence.numeric_plans if (cell := _find_lost_version(evidence, plan))]
    if lost:
        changes = [f"{quote_value(cell)} becomes {evidence.number(plan, cell):.16g}" for plan, cell in lost]
        evidence.notes.append(
            f"{list_names([plan for plan, _ in lost])}: stored as numbers, so {', '.join(changes[:_MARKS_SHOWN])}; "
            f"{_describe_texts_option(lost[0][0])}"
        )


def _find_lost_version(evidence: Evidence, plan: ColumnPlan) -> str:
    """Return a version such as 1.10 that is stored only as a number, or ""."""
    if not _VERSION_NAME.search(name_words(plan.name)):
        return ""

    column = evidence.columns[plan.index]
    cells = {*column.examples, *column.survey.distinct, *(row.cells[plan.index] for row in evidence.rows)}
    candidates = sorted(filter(_VERSION.fullmatch, map(str.strip, cells)))
    return next((cell for cell in candidates if evidence.number(plan, cell) is not None), "")


def check_words_as_numbers(evidence: Evidence) -> None:
    """Note that words such as Off become 1 and 0, unless their reading is a plain switch."""
    findings = [(plan, words) for plan in evidence.plan.columns if (words := _find_doubtful_words(evidence, plan))]
    if findings:
        plan, words = findings[0]
        numbers = {word: evidence.number(owner, word) for owner, own_words in findings for word in own_words}
        changes = [f"{quote_value(word)} is stored as {number:g}" for word, number in numbers.items()]
        missing = option_answer("missing", [f"{plan.name}={words[0]}"], "").option
        evidence.notes.append(
            f"{list_names([plan for plan, _ in findings])}: {', '.join(changes[:_MARKS_SHOWN])}; "
            f"{missing} leaves it out, and {_describe_texts_option(plan)}"
        )


def _find_doubtful_words(evidence: Evidence, plan: ColumnPlan) -> list[str]:
    """Return the words that become 1 or 0 among other words, or in a reading that has only Off."""
    column = evidence.columns[plan.index]
    if plan.keeps_words or not column.switches:
        return []

    readings: defaultdict[tuple[str, ...], set[str]] = defaultdict(set)
    if evidence.series_indexes:
        for row in evidence.rows:
            readings[evidence.series(row)].add(row.cells[plan.index].strip())
    # The profile has every word of the column, also one that is too rare for the sample.
    if not any(cell.lower() in BOOLEAN_WORDS for cells in readings.values() for cell in cells):
        readings[()] = set(column.examples)

    doubtful: set[str] = set()
    for cells in readings.values():
        filled = {
            cell for cell in cells - {"", column.name, *plan.missing_words} if cell.lower() not in MISSING_MARKERS
        }
        if not plan.texts and any(classify_cell(strip_affixes(cell, plan.affixes)) == "number" for cell in filled):
            continue  # Among measurements the words are texts, and among 0 and 1 they are a switch's states.

        words = {cell for cell in filled if cell.lower() in BOOLEAN_WORDS}
        if words != filled or {word.lower() for word in words} == {"off"}:
            doubtful |= words
    return sorted(doubtful)


def _describe_texts_option(plan: ColumnPlan) -> str:
    return f"--texts {shlex.quote(plan.name)} stores the whole column as text"


def check_times_in_lists(evidence: Evidence) -> None:
    """Ask if the items of a JSON list have different times, but would be stored as fields of one row."""
    if evidence.plan.table.format != "json" or not evidence.first_rows:
        return
    minutes: defaultdict[str, set[str]] = defaultdict(set)
    for column in evidence.columns:
        cell = evidence.first_rows[0].cells[column.index]
        if cell and column.has_times and _LIST_INDEX.search(column.name):
            # The gateways that received one message have times within the same minute or two.
            minutes[_LIST_INDEX.sub("[]", column.name)].add(re.sub(r"(:\d\d):\d\d.*", r"\1", cell))
    for name, times in minutes.items():
        if len(times) > (1 if name.count("[]") > 1 else 2):
            subject = (
                f"the records with the times {quote_value(name)} are nested too deeply to be read as rows, and would "
                f"all get the time in {list_names(evidence.time_columns)}; write each record on a line of its own, "
                "for example with jq -c"
            )
            evidence.ask("times", subject, [], "import them as numbered fields of one row")
