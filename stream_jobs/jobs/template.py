"""The starter jobs and their tests. Edgewater's own tests run all of them.

`edgewater jobs new` writes a job with a step. `edgewater init` writes one with only views, because a step or a stored
table would cost every new project another process of 100 MB.
"""

JOB_TEMPLATE = '''"""Job {name}: compute 15-minute means, and collect the readings above a limit."""

import pyarrow as pa
import pyarrow.compute as pc

from edgewater import Job

LIMIT = 90.0

# The name identifies the job. Under a new name, it starts again from the first record of the message log.
job = Job("{name}")


# A view: the query is evaluated on every read, over all rows that have arrived, including late ones.
job.sql("{table}_means", """
    SELECT device, name, time_bucket(INTERVAL '15 min', ts) AS ts, avg(value) AS mean, count(value) AS count
    FROM readings GROUP BY ALL
""")


# Use a step for what SQL cannot express. It gets an Arrow table with the stream's columns (here: ts, name, value) and
# each row's origin: device, epoch, seq, row, function, function_version, received_at, trace, unset_clock. Its result is
# appended to its table exactly once, even after a crash, because the same transaction stores the job's offsets.
@job.step(stream="readings", table="{table}")
def above_limit(rows: pa.Table) -> pa.Table:
    """Return the rows above the limit, with the limit as an extra column."""
    above = rows.filter(pc.greater(rows["value"], LIMIT)).select(["ts", "device", "name", "value"])
    return above.append_column("limit", pa.array([LIMIT] * above.num_rows, pa.float64()))


# A step with tables=("a", "b") returns {{"a": rows, "b": rows}}. A step can read any stream without declaring it.
# Rows arrive in batches of any size, so a step must not depend on where a batch ends. See docs/steps.md.
'''

VIEWS_JOB_TEMPLATE = '''"""Job {name}: compute 15-minute means, and list the readings above a limit."""

from edgewater import Job

LIMIT = 90.0

job = Job("{name}")

# These are views: each query is evaluated on every read, over all rows that have arrived, including late ones.
job.sql("{table}_means", """
    SELECT device, name, time_bucket(INTERVAL '15 min', ts) AS ts, avg(value) AS mean, count(value) AS count
    FROM readings GROUP BY ALL
""")

job.sql("{table}", f"""
    SELECT ts, device, name, value, {{LIMIT}}::DOUBLE AS "limit"
    FROM readings WHERE value > {{LIMIT}}
""")

# Add stored=True to keep a query's results in a table. For what SQL cannot express, `edgewater jobs new NAME` writes a
# job with a Python step. See docs/jobs.md.
'''

VIEWS_TEST_TEMPLATE = '''"""Tests of job {name}. They need no running service: python -m pytest test_{name}.py"""

from datetime import datetime
from pathlib import Path

from edgewater.testing import JobKit

JOB = Path(__file__).with_name("{name}.py")


def test_rows_above_the_limit_are_kept():
    kit = JobKit(JOB)
    kit.feed("readings", [{{"name": "temp", "value": 20.0}}, {{"name": "temp", "value": 95.5, "device": "pi-2"}}])
    (alert,) = kit.tables["{table}"].to_pylist()
    assert (alert["device"], alert["value"], alert["limit"]) == ("pi-2", 95.5, 90.0)


def test_means_are_grouped_by_15_minutes():
    kit = JobKit(JOB)
    kit.feed("readings", [{{"ts": datetime(2026, 1, 1, 0, minute), "name": "temp", "value": value}}
                          for minute, value in ((0, 20.0), (10, 22.0), (20, 30.0))])
    assert sorted(row["mean"] for row in kit.tables["{table}_means"].to_pylist()) == [21.0, 30.0]
'''

_STEP_TEST = '''

def test_results_do_not_depend_on_batch_boundaries():
    """After a crash, the same rows may arrive in different batches."""
    JobKit(JOB).assert_any_cut("readings", [{{"name": "temp", "value": value}} for value in (89.0, 91.0, 95.0)])
'''

TEST_TEMPLATE = VIEWS_TEST_TEMPLATE + _STEP_TEST
