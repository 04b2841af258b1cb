"""Check that each device, name and time has one value, and that a reading is not several series in one."""

from __future__ import annotations

import itertools
import re
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Sequence

from edgewater.errors import quote_value
from edgewater.file_formats.planning.ambiguity import Answer
from edgewater.file_formats.planning.column_names import (
    is_measurement,
    is_status,
    name_words,
    names_devices,
    names_series,
    names_sources,
)
from edgewater.file_formats.planning.columns import AmbiguousFileError, ClassifiedColumn
from edgewater.file_formats.planning.plan_description import format_timestamp
from edgewater.file_formats.reading.cell_kinds import classify_cell, is_time_name
from edgewater.text.date_formats import DAY_US
from edgewater.text.plurals import count_of

from .evidence import Evidence, option_answer
from .row_sample import HOUR_US, Row
from .times import ZONE_PLACEHOLDER, are_at_midnight, finer_time_answers

_RARE_SHARE = 0.02
_MINUTE_US = 60_000_000
_TIME_PART = re.compile(r"\b(min|minutes?|sec|seconds?|period|interval|slot|hh|hr|he|hhmm|hr ?mn|doy|am pm|ampm)\b")
_ZONES_BY_REPEATED_HOUR = {
    ("10", 1): ("Europe/London",),
    ("10", 2): ("Europe/Berlin",),
    ("10", 3): ("Europe/Helsinki",),
    ("11", 1): ("America/New_York", "America/Chicago", "America/Denver", "America/Los_Angeles"),
    ("04", 2): ("Australia/Sydney", "Pacific/Auckland"),
}
"""For the month and the hour that occurs twice, the zones of most users."""


def _group(rows: Iterable[Row], key: Callable[[Row], Hashable]) -> list[list[Row]]:
    groups: defaultdict[Hashable, list[Row]] = defaultdict(list)
    for row in rows:
        groups[key(row)].append(row)
    return list(groups.values())


def _find_collisions(evidence: Evidence, rows: Sequence[Row]) -> list[list[Row]]:
    """Return the groups of rows that give one reading several values. Rows that fill different columns do not."""
    indexes = [column.index for column in evidence.plan.columns if is_measurement(evidence.columns[column.index])]
    indexes = indexes or [column.index for column in evidence.plan.columns]
    return [
        group
        for group in _group(rows, lambda row: (row.us, evidence.series(row)))
        if len(group) > 1
        and any(sum(classify_cell(row.cells[index]) != "missing" for row in group) > 1 for index in indexes)
    ]


def check_collisions(evidence: Evidence) -> None:
    """Ask if rows share a device, name and time, unless they are few, copies, or samples in quick succession."""
    collisions = _find_collisions(evidence, evidence.rows)
    groups = [group for group in collisions if len({row.cells for row in group}) > 1]
    if not groups:
        if collisions:
            first, second = collisions[0][:2]
            evidence.notes.append(
                f"some rows are repeated, such as line {first.line} on line {second.line}: all are kept"
            )
        return

    share = sum(len(group) - 1 for group in groups) / len(evidence.rows)
    example_rows = groups[0]
    finding = f"{count_of(len(example_rows), 'row')} have the time {evidence.time_text(example_rows[0])}"
    if _are_marked_copies(evidence, groups):
        evidence.notes.append(f"some rows repeat the measurements of another, and all are kept: {finding}")
        return

    is_burst = _are_bursts(evidence, groups)
    is_rare = share <= _RARE_SHARE or _are_in_repeated_hour(evidence, groups)
    is_minor = is_burst or is_rare

    # A column that tells the rows apart either names a series or is a finer part of the time.
    separators = _rank_separators(evidence, groups, named_only=is_rare)
    labels = [column for column in separators if not _is_time_part(column)]
    if is_burst:
        labels = [column for column in labels if names_series(column) or _is_in_every_group(column, groups)]
    parts = [] if is_minor else [column for column in separators if _is_time_part(column)]

    otherwise = "keep all of them as values of the same reading"
    if parts and (not labels or separators[0] in parts):
        subject = f"{finding}, told apart by {quote_value(parts[0].name)}, which is not read as part of the time"
        answers = finer_time_answers(evidence, parts[:3])
        advice = "" if answers else "; save the file with the date and the time of day in one column"
        evidence.ask("same-time", subject + advice, answers, otherwise)
    elif labels:
        subject = f"{finding}, told apart by {quote_value(labels[0].name)}"
        evidence.ask("same-time", subject, _series_answers(evidence, labels[:2]), otherwise)
    elif is_minor:
        evidence.notes.append(f"some rows share a time, and all are kept: {finding}")
    else:
        lines = " and ".join(str(row.line) for row in example_rows[:2])
        subject = f"{finding} (lines {lines}) with different values, and no column tells them apart"
        evidence.ask("same-time", subject, [], otherwise)


def _are_marked_copies(evidence: Evidence, groups: Sequence[Sequence[Row]]) -> bool:
    """Return True if a few rows repeat another's measurements under a different label, as a track's waypoints do."""
    indexes = [plan.index for plan in evidence.numeric_plans if is_measurement(evidence.columns[plan.index])]
    values = [{tuple(row.cells[index] for index in indexes) for row in group} for group in groups]
    copies = [own for own in values if len(own) == 1]
    return (
        len(indexes) > 1
        and 4 * len(groups) < len(evidence.rows)
        and len(copies) >= 0.8 * len(groups)
        # Separate devices may agree on one idle state, but not on several.
        and len(set(itertools.chain(*copies))) > 2
    )


def _are_bursts(evidence: Evidence, groups: Sequence[Sequence[Row]]) -> bool:
    """Return True if the rows were taken faster than the file's clock ticks, such as twice in a second."""
    if evidence.plan.first_us == evidence.plan.last_us and not are_at_midnight(evidence):
        return True
    series = len({evidence.series(row) for row in evidence.first_rows})
    if any(group[-1].line - group[0].line > 2 * series * len(group) for group in groups):
        return False
    steps = {abs(after.us - before.us) for before, after in itertools.pairwise(evidence.first_rows)} - {0}
    return any(group[0].us % _MINUTE_US for group in groups) or min(steps, default=DAY_US) <= _MINUTE_US


def _is_time_part(column: ClassifiedColumn) -> bool:
    if {cell.strip().lower() for cell in column.survey.distinct} == {"am", "pm"}:
        return True
    if column.is_kind("clock", "day", "moment", "period"):
        return True
    has_digits = all(re.search(r"\d", cell) for cell in column.examples)
    is_named = is_time_name(column.name) or _TIME_PART.search(name_words(column.name)) is not None
    return has_digits and is_named and not names_series(column)


def _is_in_every_group(column: ClassifiedColumn, groups: Sequence[Sequence[Row]]) -> bool:
    """Return True if the same few labels return at each time, as the names of devices do and measurements do not."""
    labels = [[row.cells[column.index] for row in group] for group in groups]
    distinct = len(set(itertools.chain(*labels)))
    return (
        len(groups) > 2
        and distinct <= 1.5 * max(len(set(cells)) for cells in labels)
        and sum(len(set(cells)) > 1 for cells in labels) >= 0.95 * len(groups)
    )


def _rank_separators(
    evidence: Evidence, groups: Sequence[Sequence[Row]], *, named_only: bool
) -> list[ClassifiedColumn]:
    """Return the columns that tell colliding rows apart and could be labels or times, the likeliest first."""
    rows = sum(map(len, groups))
    ranked = []
    for column in evidence.other_columns:
        separated = sum(len({row.cells[column.index] for row in group}) - 1 for group in groups) / (rows - len(groups))
        is_named = names_series(column)
        if not separated or (separated < 0.25 and not is_named):
            continue
        recurs = len(groups) == 1 or len({row.cells[column.index] for row in itertools.chain(*groups)}) <= 0.75 * rows
        is_text = column.numbers + column.switches <= 0.5 * column.filled
        # An id that is different in each row numbers the rows.
        is_label = is_named and len({row.cells[column.index] for row in evidence.rows}) < max(3, len(evidence.rows))
        if not named_only:
            is_label |= (is_text and recurs) or _is_in_every_group(column, groups)
        if is_label or (_is_time_part(column) and separated > 0.5):
            ranked.append((not is_named, is_status(column), -round(separated, 1), not is_text, column.index))
    return [evidence.columns[rank[-1]] for rank in sorted(ranked)]


def _series_answers(evidence: Evidence, columns: Sequence[ClassifiedColumn]) -> list[Answer]:
    """Return the answers that make one of these columns the device, or (part of) the name."""
    answers = []
    names = [evidence.columns[index].name for index in evidence.plan.name_indexes]
    for column in columns:
        meaning = f"each {column.name} is a reading of {'its own' if names else 'one device'}"
        pair = [option_answer("name_column", ["+".join([*names, column.name])], meaning)]
        if evidence.plan.device_index is None:
            device = option_answer("device_column", [column.name], f"each {column.name} is a device")
            pair.insert(names_series(column) and not names_devices(column), device)
        answers += pair
    return answers


def _are_in_repeated_hour(evidence: Evidence, groups: Sequence[Sequence[Row]]) -> bool:
    hours = {row.us for row in evidence.sample.nights}
    return evidence.is_zone_assumed and all(group[0].us // HOUR_US * HOUR_US in hours for group in groups)


def check_repeated_hour(evidence: Evidence) -> None:
    """Ask for the zone if times without one repeat the hour in which clocks go back."""
    if not evidence.is_zone_assumed:
        return
    groups = _find_collisions(evidence, evidence.pad(evidence.sample.nights))
    others = _find_collisions(evidence, evidence.rows)
    if not groups or (len(others) > _RARE_SHARE * len(evidence.rows) and not _are_in_repeated_hour(evidence, others)):
        return
    row = groups[0][0]
    zones = _ZONES_BY_REPEATED_HOUR.get((format_timestamp(row.us)[5:7], row.us % DAY_US // HOUR_US), ())
    answers = [option_answer("timezone", [zone], f"local time in {zone}") for zone in zones]
    answers += [ZONE_PLACEHOLDER, option_answer("timezone", ["UTC"], "UTC: that hour has two values for each time")]
    subject = f"{evidence.time_text(row)} occurs twice, on a night when clocks go back: which zone are its times in?"
    raise AmbiguousFileError(subject, answers, evidence.profile)


def check_mixed_series(evidence: Evidence) -> None:
    """Ask if a column of labels seems to divide the rows into series whose times merely happen to differ."""
    if "same-time" in evidence.options.accept or not evidence.numeric_plans:
        return
    for column in evidence.other_columns:
        is_text = column.numbers + column.switches <= 0.5 * column.filled and not column.has_times
        if not (names_series(column) or (is_text and not is_status(column))):
            continue
        parts = _split_by_label(evidence, evidence.rows, column)
        recurs = 1.5 * sum(map(len, parts)) <= sum(len(rows) for part in parts for rows in part)
        if not parts or not (recurs or (is_text and names_devices(column) and len(parts[0]) > 2)):
            continue
        shared = _find_collisions(evidence, evidence.rows)
        if _are_marked_copies(
            evidence, [rows for rows in shared if len({row.cells[column.index] for row in rows}) > 1]
        ):
            continue
        if names_series(column) or any(map(_are_stacked, parts)) or _alternates(evidence, column):
            labels = ", ".join(quote_value(rows[0].cells[column.index].strip()) for rows in parts[0][:3])
            subject = f"column {quote_value(column.name)} ({labels}) seems to name several series"
            evidence.ask("series", subject, _series_answers(evidence, [column]), "all rows belong to one series")


def check_sources_left_out(evidence: Evidence) -> None:
    """Ask if a long format would lose the column that says where each series comes from.

    The guessed names may happen to differ in this file, as units do, and still identify nothing.
    """
    plan = evidence.plan
    if plan.name_index is None or evidence.options.name_column or "series" in evidence.options.accept:
        return
    imported = {column.index for column in plan.columns}
    devices = _group(evidence.rows, lambda row: None if plan.device_index is None else row.cells[plan.device_index])
    for column in evidence.other_columns:
        if column.index in imported or column.is_numeric or not names_sources(column):
            continue
        labels = max(
            ({row.cells[column.index].strip() for row in rows} - {""} for rows in devices), key=len, default=()
        )
        if len(labels) > 1:
            examples = ", ".join(map(quote_value, sorted(labels)[:3]))
            name = quote_value(evidence.columns[plan.name_index].name)
            subject = f"column {quote_value(column.name)} ({examples}) tells the series apart, and would be left out"
            answers = [option_answer("name_column", [column.name], f"each {column.name} is a reading")]
            answers += _series_answers(evidence, [column])
            evidence.ask("series", subject, answers, f"name the readings only by {name}")


def _split_by_label(evidence: Evidence, rows: Sequence[Row], column: ClassifiedColumn) -> list[list[list[Row]]]:
    """For each series with several labels in the column, return the rows of each label."""
    labelled = (row for row in rows if classify_cell(row.cells[column.index]) != "missing")
    parts = (
        _group(series, lambda row: row.cells[column.index].strip()) for series in _group(labelled, evidence.series)
    )
    return [part for part in parts if len(part) > 1]


def _are_stacked(labels: Sequence[Sequence[Row]]) -> bool:
    """Return True if each label's rows follow those of the one before, and cover the same period again."""
    spans = [(min(row.us for row in rows), max(row.us for row in rows)) for rows in labels]
    return all(before[-1].line < after[0].line for before, after in itertools.pairwise(labels)) and any(
        max(before[0], after[0]) < min(before[1], after[1]) for before, after in itertools.pairwise(spans)
    )


def _alternates(evidence: Evidence, column: ClassifiedColumn) -> bool:
    """Return True if the labels take turns, or change often while each label's values are much smoother than all."""
    for labels in _split_by_label(evidence, evidence.first_rows, column)[:10]:
        rows = sorted(itertools.chain(*labels))
        changes = sum(a.cells[column.index] != b.cells[column.index] for a, b in itertools.pairwise(rows))
        if len(rows) < 6 or 3 * changes < len(rows):
            continue
        turns = {(a.cells[column.index], b.cells[column.index]) for a, b in itertools.pairwise(rows)}
        is_cycle = len(turns) == len(labels) <= len(rows) // 4 and changes == len(rows) - 1
        if is_cycle and not are_at_midnight(evidence):  # Names of weekdays and months take turns, too.
            return True
        for plan in evidence.numeric_plans[:3]:
            together, *apart = (
                [abs(b - a) for a, b in itertools.pairwise(evidence.numbers(plan, part))] for part in (rows, *labels)
            )
            steps = list(itertools.chain(*apart))
            if steps and 0 < 4 * sum(steps) / len(steps) < sum(together) / len(together):
                return True
    return False
