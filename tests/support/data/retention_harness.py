"""A lake with retention, in which tests run jobs and maintenance on a manual clock."""

from pathlib import Path

import pyarrow as pa

from edgewater import Job
from lake.maintenance.scheduler import Maintenance
from lake.user_transactions.transaction import transact
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.engine.table_status import describe_tables
from tests.support.data.keyed_steps import StepHarness, catch_up
from tests.support.data.registered_jobs import refresh
from tests.support.wait import DEADLINE_S

DAY = 1440
DAY_S = 86_400


class RetentionHarness(StepHarness):
    """A lake at noon of day 100, whose readings are kept for 32 days. Each call is a new process."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, 100.5 * DAY)
        self.ages = {"readings": 32 * DAY_S}

    def send_days(self, *days: float) -> None:
        for day in days:
            self.send(day * DAY)

    def expire(self, after_days: float = 0) -> list[str]:
        """Run maintenance, and return its notices."""
        self.clock.advance(after_days * DAY_S)
        maintenance = Maintenance(self.lake, self.ages)
        while maintenance.step():
            pass
        return [f"{notice['level']}: {notice['text']}" for notice in maintenance.report.notices]

    def run(self, job: Job) -> None:
        register_job(self.lake, job, keeps_previous=True)
        refresh(self.lake, self.clock.time_us(), self.ages)
        catch_up(StepEngine(self.lake, self.clock, LocalRunner(job), retention_s=self.ages))

    def freeze(self, *jobs: Job) -> None:
        """Give the jobs one reading that then expires, and one that stays."""
        self.send_days(1, 99)
        for job in jobs:
            self.run(job)
        self.expire()
        assert self.count("readings") == 1

    def load(self, table: str, **columns: list[object]) -> None:
        transact(self.lake, lambda change: change.overwrite(table, pa.table(columns)), DEADLINE_S)

    def count(self, table: str) -> int:
        return self.column(f"SELECT count(*) FROM {table}")[0]

    def list_remarks(self) -> str:
        tables = [table.to_json(self.clock.time_us()) for table in describe_tables(self.lake.snapshot())]
        return "\n".join(text for row in tables for text in (row["problem"], *row["warnings"], *row["notes"]) if text)
