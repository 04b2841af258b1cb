"""What the columns of a surveyed file are: times, devices, names of readings, numbers, texts.

Each choice is made from all cells of the column. Where two choices fit, a Doubt says what decides.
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


def choose(survey: Survey, options: Options, notes: list[str], *, numbers_only: bool = False) -> Plan:
    """The plan, without what only all times together show. Doubt: the user has to say something."""
    columns = Columns(survey, options, notes)
    device = columns.index(options.device_column, "device-column") if options.device_column else None
    time = time_of(columns)
    readings = ReadingColumns(columns)
    taken = {*time.indexes, *([] if device is None else [device])}
    if numbers_only:
        name, values = None, readings.of_numbers(taken)
    else:
        name, values = readings.chosen(taken)
        if device is None and name is None:
            readings.ask_for_devices(time, values)
    clocks = [each.name for each in values if kind_of(each.name).what == "clock"]
    if len(clocks) > 2:
        raise StopError(
            f"{survey.file} has a column for each time of day ({', '.join(clocks[:3])}, ...): save it with a row "
            "for each, and its date, time and value in three columns"
        )
    planned = readings.planned(values)
    if not planned:
        beside = ", ".join(columns.names[at] for at in time.indexes)
        raise StopError(f"there is no column of readings beside {beside}")
    return Plan(
        table=survey.table, time=time, device_index=device, name_index=name, columns=planned, notes=tuple(notes)
    )
