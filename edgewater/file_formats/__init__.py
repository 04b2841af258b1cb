"""Files of readings as loggers, spreadsheets, databases and people save them.

found = plan_of(path, Options(timezone="Europe/Berlin"))    # reads the whole file once, sends nothing
if isinstance(found, Question):
    print(found.text())                                     # two readings of the file fit: the user decides
else:
    for batch in found.rows(path):                          # columns, with the position behind them
        ...
"""

from .ambiguity import Answer, Question
from .plan import Batch, ColumnPlan, Options, Plan, Position, Readings, Rejected
from .planner import plan_of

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
    "plan_of",
]
