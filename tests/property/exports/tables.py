"""The exported tables of the model, one for each way in which a table gets its rows and an export gets its key."""

from dataclasses import dataclass
from typing import Any, NamedTuple

from edgewater import Job

JOB = "plant"


class Table(NamedTuple):
    """`value` is the column that is compared beside `ts` and `device`. An edit switches between the written `keys`."""

    name: str
    value: str
    keys: tuple[list[str], ...] = ()


READINGS = Table("readings", "value")
TOTALS = Table("totals", "total")
"""A stored query, whose key is its GROUP BY."""
DAYS = Table("days", "total")
"""A view, whose first day shrinks when readings expire."""
RUNS = Table("runs", "total", (["device", "ts"], ["device", "ended_at"]))
"""Sessions, which a late row merges."""
SUMS = Table("sums", "total")
"""The results of a stateful step, whose key is their id."""
STOCK = Table("stock", "total", (["device"],))
"""A user's own table. Its key lacks the time, and its values return."""


@dataclass(slots=True)
class Definitions:
    """The parts of the job and of the settings that edits change."""

    gap_hours: int = 3
    minimum: int = 0
    is_by_name: bool = False
    factor: int = 1
    key_edits: int = 0


def build_job(definitions: Definitions, tables: list[Table]) -> Job:
    """Return a job that defines those of `tables` that need one."""
    job = Job(JOB)
    rows = f"(FROM readings WHERE value >= {definitions.minimum})"
    groups = "device, name" if definitions.is_by_name else "device"
    totals = f"SELECT {groups}, time_bucket(INTERVAL {{}}, ts) AS ts, sum(value) AS total FROM {rows} GROUP BY ALL"
    if TOTALS in tables:
        job.sql("totals", totals.format("6 HOUR"), stored=True)
    if DAYS in tables:
        job.sql("days", totals.format("1 DAY"), stored=False)
    if RUNS in tables:
        query = f"""SELECT device, window_start AS ts, max(ts) AS ended_at, sum(value) AS total
            FROM session(
                readings, gap := INTERVAL '{definitions.gap_hours} hours', key := device, split := INTERVAL '1 day'
            ) GROUP BY ALL"""
        job.sql("runs", query, stored=True)
    if SUMS in tables:
        factor = definitions.factor

        @job.step(stream="readings", table="sums", key="device", state={"total": 0.0})
        def add_up(row: dict[str, Any], state: dict[str, float]) -> dict[str, Any] | None:
            state["total"] += row["value"] * factor
            return {"ts": row["ts"], "device": row["device"], "total": state["total"]} if state["total"] % 3 else None

    return job
