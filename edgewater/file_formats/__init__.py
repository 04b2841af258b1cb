"""Files of readings as loggers, spreadsheets, databases and people save them.

found = plan_of(path, Options(timezone="Europe/Berlin"))    # reads the whole file once, sends nothing
if isinstance(found, Question):
    print(found.text())                                     # two readings of the file fit: the user decides
else:
    for batch in read_batches(found, path):                 # columns, with the position behind them
        ...
"""

from .ambiguity import Answer, Question
from .plan import Batch, ColumnPlan, Options, Plan, Position, Readings, Rejected
from .plan_description import describe_plan, plan_to_arguments
from .planner import plan_of
from .reader import read_batches

__all__ = [
    "Answer",
    "Batch",
    "ColumnPlan",
    "Options",
    "Plan",
    "Position",
    "Question",
    "Readings",
    "Rejected",
    "describe_plan",
    "plan_of",
    "plan_to_arguments",
    "read_batches",
]
