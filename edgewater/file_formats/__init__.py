"""Detect the format of a file of readings (CSV, JSON, spreadsheet or Parquet) and read it.

    result = plan_file(path, FileOptions(timezone="Europe/Berlin"))   # reads the whole file and sends nothing
    if isinstance(result, Question):
        print(result.text())                      # the file is ambiguous, so the user must choose
    else:
        for batch in read_batches(result, path):  # readings by device, and the position to resume from
            ...

`planner.py` lists the stages of detection.
"""

from .ambiguity import Answer, Question
from .plan import ColumnPlan, DeviceReadings, FileBatch, FileOptions, FilePosition, Plan, RejectedRow
from .plan_description import describe_plan, plan_to_arguments
from .planner import plan_file
from .reader import read_batches

__all__ = [
    "Answer",
    "ColumnPlan",
    "DeviceReadings",
    "FileBatch",
    "FileOptions",
    "FilePosition",
    "Plan",
    "Question",
    "RejectedRow",
    "describe_plan",
    "plan_file",
    "plan_to_arguments",
    "read_batches",
]
