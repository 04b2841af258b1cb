"""Build small jobs, register them in a lake, and refresh their SQL tables without a worker."""

from collections.abc import Mapping
from typing import Any

from edgewater.system.clock import ManualClock
from lake.commits import Commits
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.jobs.job import Job
from tests.support.data.lake_rows import START_US

HOURLY = "SELECT device, time_bucket(INTERVAL '1 hour', ts) AS start, sum(value) AS total FROM readings GROUP BY ALL"


def build_job(name: str = "plant", kind: str = "stored", **queries: str) -> Job:
    """Return a job whose `queries` are all of one kind: view, stored or final."""
    job = Job(name)
    for table, text in queries.items():
        job.sql(table, text, stored=kind == "stored", final="10 min" if kind == "final" else None)
    return job


def add_step(job: Job, table: str, stream: str = "readings", *, keyed: bool = False) -> Job:
    """Add a step that returns nothing, and return `job`."""
    function: Any = (lambda row, state: None) if keyed else (lambda rows: None)
    function.__name__ = f"step_{len(job.steps) + len(job.stateful_steps)}"
    job.step(stream=stream, table=table, key="device" if keyed else ())(function)
    return job


def refresh(lake: Commits, now_us: int = START_US, retention_s: Mapping[str, int] | None = None) -> None:
    engine = SqlEngine(lake, ManualClock(now_us), retention_s=retention_s)
    while engine.step():
        pass


def query(lake: Commits, sql: str) -> list[tuple[Any, ...]]:
    """Return the sorted result of `sql` over the stored rows."""
    return sorted(tuple(row.values()) for row in lake.snapshot(merged=False).query(sql).dicts())


def list_kinds(lake: Commits) -> list[tuple[str, str, str]]:
    return [(entry.name, entry.job_name, entry.kind) for entry in lake.snapshot().catalog]
