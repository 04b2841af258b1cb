"""Assign a role to each column of a profiled file: timestamp, device, reading name or value.

Each choice is based on all cells of the column. If several choices fit, AmbiguousFileError lists them.
"""

from __future__ import annotations

from edgewater.errors import StopError

from .column_profile import Survey
from .columns import Columns
from .date_formats import kind_of
from .plan import Options, Plan
from .time_columns import time_of
from .value_columns import ReadingColumns

__all__ = ["choose"]


def choose(profile: Survey, options: Options, notes: list[str], *, numbers_only: bool = False) -> Plan:
    """Return the plan without its row count and time range. Raise AmbiguousFileError if the user must decide."""
    columns = Columns(profile, options, notes)
    device = columns.index(options.device_column, "device-column") if options.device_column else None
    time = time_of(columns)
    readings = ReadingColumns(columns)
    used_indexes = {*time.indexes, *([] if device is None else [device])}
    if numbers_only:
        name, values = None, readings.of_numbers(used_indexes)
    else:
        name, values = readings.chosen(used_indexes)
        if device is None and name is None:
            readings.ask_for_devices(time, values)
    clocks = [column.name for column in values if kind_of(column.name).what == "clock"]
    if len(clocks) > 2:
        raise StopError(
            f"{profile.file} has a column for each time of day ({', '.join(clocks[:3])}, ...): save it with a row "
            "for each, and its date, time and value in three columns"
        )
    column_plans = readings.planned(values)
    if not column_plans:
        time_names = ", ".join(columns.names[index] for index in time.indexes)
        raise StopError(f"there is no column of readings beside {time_names}")
    return Plan(
        table=profile.table, time=time, device_index=device, name_index=name, columns=column_plans, notes=tuple(notes)
    )
