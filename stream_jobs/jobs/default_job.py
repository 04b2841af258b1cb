"""The built-in job, which stores readings and the dead letters of devices.

A worker runs this job unless it is given a job file. A stream that has no step here is written to a table of the same
name. The lake adds the rows of `readings_1m` to a worker's transaction, if it stores that table.
"""

from typing import Any

import pyarrow as pa

from lake.tables.aggregate import partials_from

from .job import DEFAULT_JOB, Job

job = Job(DEFAULT_JOB)
earlier_steps = Job(DEFAULT_JOB)
"""The steps that dead letters of releases before 0.10 can name. If one of them failed, the other has still written."""


@job.step(stream="readings", table="readings")
def store_readings(rows: Any) -> Any:
    """Store every reading unchanged."""
    return rows


@job.step(stream="readings_text", table="readings_text")
def readings_text(rows: Any) -> Any:
    """Store every string reading unchanged."""
    return rows


@job.step(stream="dead_letters", table="dead_letters")
def dead_letters(rows: Any) -> Any:
    """Store the input that a device could not parse, with the reason and its location on the device."""
    return pa.table(
        {
            "payload": rows["payload"].cast(pa.binary()),
            "reason": rows["reason"],
            "topic": rows["place"],
            **{name: rows[name] for name in ("device", "epoch", "seq", "received_at")},
        }
    )


@job.step(stream="clock_corrections", table="clock_corrections")
def clock_corrections(rows: Any) -> Any:
    """Store the offsets of the timestamps that a device sent before its clock was set."""
    return rows


@earlier_steps.step(stream="readings", table="readings")
def readings(rows: Any) -> Any:
    return rows


@earlier_steps.step(stream="readings", table="readings_1m")
def readings_1m(rows: Any) -> Any:
    return partials_from(rows)
