"""Assign a role to each column of a profiled file: timestamp, device, reading name or value.

Each choice is based on all cells of the column. If several choices fit, AmbiguousFileError lists them.
"""

from __future__ import annotations

import msgspec

from edgewater.errors import StopError
from edgewater.file_formats.plan import FileOptions, Plan
from edgewater.text.date_formats import classify_time

from .column_profile import FileProfile
from .columns import FileColumns
from .decimal_marks import EarlierRows
from .own_exports import plan_export
from .time_columns import plan_timestamps
from .value_columns import ValueColumnPlanner


def assign_column_roles(
    profile: FileProfile,
    options: FileOptions,
    notes: list[str],
    *,
    numbers_only: bool = False,
    earlier: EarlierRows | None = None,
) -> Plan:
    """Return the plan without its row count and time range. Raise AmbiguousFileError if the user must decide."""
    if profile.table.export and not numbers_only:
        return plan_export(profile, options, notes)

    columns = FileColumns(profile, options, notes)
    device = columns.index(options.device_column, "device-column") if options.device_column else None
    time = plan_timestamps(columns, guesses_zone=numbers_only)

    readings = ValueColumnPlanner(columns, numbers_only=numbers_only, earlier=earlier)
    used_indexes = {*time.indexes, *([] if device is None else [device])}
    names: tuple[int, ...] = ()
    if numbers_only:
        values = readings.choose_numeric_columns(used_indexes)
    else:
        names, values = readings.choose_columns(used_indexes)

    if numbers_only and time.parts == ("clock",):
        raise StopError(
            f"{profile.file} has times of day without dates; add a column of dates, or use edgewater import"
        )
    if names and (time.zone != "UTC" or time.parts == ("clock",)):
        # In long format, each name runs through the same local times, so each is followed separately.
        time = msgspec.structs.replace(time, folds_by_name=True)

    clocks = [column.name for column in values if classify_time(column.name).what == "clock"]
    if len(clocks) > 2:
        raise StopError(
            f"{profile.file} has a column for each time of day ({', '.join(clocks[:3])}, ...): save it with a row "
            "for each, and its date, time and value in three columns"
        )

    column_plans = readings.plan_columns(values, is_long=bool(names))
    if not column_plans:
        time_names = ", ".join(columns.names[index] for index in time.indexes)
        raise StopError(f"there is no column of readings beside {time_names}")

    return Plan(
        table=profile.table,
        time=time,
        device_index=device,
        name_index=next(iter(names), None),
        more_name_indexes=names[1:],
        columns=column_plans,
        notes=tuple(notes),
    )
