"""The built-in job, which stores raw readings, their per-minute aggregates and the dead letters of devices.

A worker runs this job unless it is given a job file. A stream that has no step here is written to a table of the same
name.
"""

from __future__ import annotations

from typing import Any

import pyarrow as pa

from lake.tables.aggregate import partials_from

from .job import DEFAULT_JOB, Job

__all__ = ["clock_corrections", "dead_letters", "job", "readings", "readings_1m", "readings_text"]

job = Job(DEFAULT_JOB)


@job.step(stream="readings", table="readings")
def readings(rows: Any) -> Any:
    """Store every reading unchanged."""
    return rows


@job.step(stream="readings", table="readings_1m")
def readings_1m(rows: Any) -> Any:
    """Compute partial aggregates per device, name and minute, for the rows whose time is known."""
    return partials_from(rows)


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
