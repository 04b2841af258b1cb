"""Compare two plans for one file, such as those from before and after rows were appended to it."""

from __future__ import annotations

from pathlib import Path

import msgspec

from edgewater.file_formats.plan import Plan
from edgewater.file_formats.reading.encodings import UndecodableTextError
from edgewater.file_formats.reading.reader import read_batches


def without_statistics(plan: Plan) -> Plan:
    """Return the plan without the file's size, row count, time range and notes, and without the mark of its release."""
    table = msgspec.structs.replace(plan.table, extent=0)
    return msgspec.structs.replace(
        plan, table=table, row_count=0, first_us=0, last_us=0, notes=(), left_out=(), knows_spellings=False
    )


def give_same_readings(path: Path, old: Plan, new: Plan, last_line: int) -> bool:
    """Return True if both plans give the same readings up to `last_line`. The file is read only if they differ."""
    if without_statistics(old) == without_statistics(new):
        return True
    if old.source or new.source:
        return last_line < new.time.first_unclear_line
    checksum = _compute_checksum(path, new, last_line)
    try:
        return checksum == _compute_checksum(path, old, last_line)
    except UndecodableTextError:
        # The bytes are in appended lines, or in damaged cells that a release up to 0.9 has left out.
        table = msgspec.structs.replace(old.table, encoding=new.table.encoding)
        return checksum == _compute_checksum(path, msgspec.structs.replace(old, table=table), last_line)


def _compute_checksum(path: Path, plan: Plan, last_line: int) -> int:
    """Return a sum of the readings' hashes, because the order within a batch depends on the plan."""
    table = msgspec.structs.replace(plan.table, last_line=min(last_line, plan.table.last_line or last_line))
    checksum = 0
    for batch in read_batches(msgspec.structs.replace(plan, table=table), path):
        for part in (*batch.numbers, *batch.texts):
            for ts_us, code, value in zip(part.ts_us, part.codes, part.values, strict=True):
                # The hashes of numbers are too regular to be added up.
                checksum += hash(repr((part.device, part.names[code], ts_us, value)))
    return checksum


def _describe_order(plan: Plan) -> str:
    if plan.time.opposite_series:
        return "different for each series"
    return "newest first" if plan.time.descending else "oldest first"


def _describe_pairs(plan: Plan) -> str:
    return "two hours" if plan.time.paired_series else "one hour"


def describe_plan_change(old: Plan, new: Plan) -> str:
    """Name the decision that is most likely to explain why two plans give other readings."""
    if (old.time.first_unclear_line, old.time.has_lists) != (new.time.first_unclear_line, new.time.has_lists):
        return "an earlier release read local times at a change of the clocks in another way"

    decisions = [
        ("the encoding", old.table.encoding, new.table.encoding),
        ("the delimiter", old.table.delimiter, new.table.delimiter),
        ("the order of dates", old.time.order or new.time.order, new.time.order),
        ("the unit of times", old.time.unit, new.time.unit),
        ("the order of rows", _describe_order(old), _describe_order(new)),
        ("the meaning of equal times in autumn", _describe_pairs(old), _describe_pairs(new)),
    ]

    old_columns = {column.index: column for column in old.columns}
    types = {True: "text", False: "number"}
    for column in new.columns:
        before = old_columns.get(column.index, column)
        decisions += [
            (f"the type of {column.name}", types[before.texts], types[column.texts]),
            (f"the type of words in {column.name}", types[bool(before.measurements)], types[bool(column.measurements)]),
            (f"the unit of {column.name}", before.unit, column.unit),
            (f"the decimal separator of {column.name}", before.decimal, column.decimal),
            (f"the mark for missing values of {column.name}", before.missing, column.missing),
        ]

    for subject, old_value, new_value in decisions:
        if old_value != new_value:
            return f"{subject} was {old_value!r} and is now {new_value!r}"
    return "its rows or columns have other roles now"
