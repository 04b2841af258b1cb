"""Plan a replay, taking into account how earlier runs have read the file.

The whole file is planned in every run. A replay cannot delete rows, so it stops if those that were sent would now give
other readings.
"""

from __future__ import annotations

import msgspec

from edgewater.errors import StopError
from edgewater.file_formats import FileOptions, Plan
from edgewater.file_formats.planning.decimal_marks import EarlierRows
from edgewater.file_formats.planning.plan_comparison import describe_plan_change

from .replay_file import ReplayFile, format_names
from .replay_position import PrefixMatch


def find_sent_rows(file: ReplayFile, match: PrefixMatch) -> EarlierRows | None:
    """Return how the beginning of the file was read, unless a release that stored no plan has sent it."""
    if match.remembered.plan is None:
        return None
    return EarlierRows(match.remembered.plan, file.count_complete_lines(match.end[0]))


def plan_resumed_replay(file: ReplayFile, options: FileOptions, format: str, match: PrefixMatch) -> Plan:
    """Plan the earlier columns, and those that were empty until now. Raise StopError if sent rows would change."""
    sent_rows = find_sent_rows(file, match)

    def plan_columns(columns: tuple[str, ...]) -> Plan:
        return file.plan(msgspec.structs.replace(options, columns=columns), format, sent_rows)

    plan = plan_columns(match.remembered.columns)
    earlier = match.remembered.plan or plan
    if not file.gives_same_readings(earlier, plan, match.end[0]):
        raise StopError(
            f"the rows of {file.name} that were sent before now give other readings: "
            f"{describe_plan_change(earlier, plan)}. Nothing was sent. Delete them with `edgewater devices "
            "delete-readings` and add --again, or, if they were right, move the new rows to a file of their own"
        )
    used_indexes = {*plan.time.indexes, plan.device_index, *(column.index for column in plan.columns)}
    if options.columns or used_indexes.issuperset(range(len(plan.header))):
        return plan
    columns = list(plan.columns)
    late_names = []
    for column in plan_columns(()).columns:
        if column.index in used_indexes:
            continue
        if file.gives_same_readings(plan, msgspec.structs.replace(plan, columns=(*columns, column)), match.end[0]):
            columns.append(column)
        else:
            late_names.append(column.name)
    notes = list(plan.notes)
    if late_names:
        notes.append(f"numeric now, but left out as before: {format_names(late_names)}; replay these with --columns")
    return msgspec.structs.replace(plan, columns=tuple(columns), notes=tuple(notes))
