"""Test the migration of a release's jobs without services: their tables continue."""

from datetime import UTC, datetime
from pathlib import Path

import pytest

import edgewater as public
from edgewater.system.clock import SystemClock
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.engine.table_status import describe_tables
from stream_jobs.jobs.loader import load_job
from tests.compatibility.releases.samples import releases_with, unpacked
from tests.compatibility.releases.test_plant import add_reading, assert_jobs_continued


@pytest.fixture
def plant(tmp_path: Path) -> Path:
    """Unpack the sample of the last release without a catalog, add a reading, and register its jobs."""
    (release,) = (release for release in releases_with("plant.tar.xz") if release.name == "b4a9e3b")
    folder = unpacked(release, "plant", tmp_path)
    add_reading(folder, "boiler-1", 98, hour=13)
    with open_commits(folder / "data") as lake:
        for file in ("hot.py", "means.sql", "totals.py"):
            register_job(lake, load_job(folder / file))
    return folder


def test_tables_of_every_kind_continue(plant: Path) -> None:
    with open_commits(plant / "data") as lake, public.open(plant / "data") as here:
        sql = SqlEngine(lake, SystemClock(), lambda _: datetime.now(UTC))
        steps = StepEngine(lake, SystemClock(), LocalRunner(load_job(plant / "totals.py")))
        while sql.step() or steps.step():
            pass
        assert_jobs_continued(here)
        tables = {table.entry.name: table.status.problem for table in describe_tables(lake.snapshot())}
    assert tables == dict.fromkeys(("hot", "means", "bills", "bills_late", "days", "running"), "")
