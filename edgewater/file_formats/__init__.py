"""Detect the format of a file of readings (CSV, JSON, spreadsheet or Parquet) and read it.

    result = plan_file(path, FileOptions(timezone="Europe/Berlin"))   # reads the whole file and sends nothing
    if isinstance(result, Question):
        print(result.text())                      # the file is ambiguous, so the user must choose
    else:
        for batch in read_batches(result, path):  # readings by device, and the position to resume from
            ...

`planning` decides how to read a file, `reading` reads it, and `plan.py` holds the types that both use.
"""

from .plan import ColumnPlan, DeviceReadings, FileBatch, FileOptions, FilePosition, Plan, RejectedRow
from .planning.ambiguity import Answer, Question
from .planning.plan_description import describe_plan, plan_to_arguments
from .planning.planner import FileSource, plan_file
from .reading.reader import read_batches
from .reading.row_source import RowSource
from .reading.text_lines import is_line_protocol_file

__all__ = [
    "Answer",
    "ColumnPlan",
    "DeviceReadings",
    "FileBatch",
    "FileOptions",
    "FilePosition",
    "FileSource",
    "Plan",
    "Question",
    "RejectedRow",
    "RowSource",
    "describe_plan",
    "is_line_protocol_file",
    "plan_file",
    "plan_to_arguments",
    "read_batches",
]
