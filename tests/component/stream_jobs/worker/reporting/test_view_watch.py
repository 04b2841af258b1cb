"""Warnings about the views of jobs that cannot be read."""

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pyarrow as pa
import pytest

from edgewater import Job
from lake.commits import Commits, open_commits
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.engine.registration import register_job
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.worker.reporting.job_names import JobNameWatch
from stream_jobs.worker.reporting.view_watch import ViewWatch
from tests.support.data.named_rows import readings_named


@pytest.fixture
def lake(tmp_path: Path) -> Iterator[Commits]:
    with open_commits(tmp_path, create=True) as commits:
        yield commits


def watch_views(lake: Commits, **queries: str) -> ViewWatch:
    job = Job("shop")
    for name, query in queries.items():
        job.sql(name, query)
    register_job(lake, job)
    return ViewWatch(lake)


def check(watch: ViewWatch) -> list[str]:
    watch.check()
    return [notice["text"] for notice in watch.list_notices()]


def test_only_the_view_whose_input_lacks_a_column_is_reported_until_it_has_it(lake: Commits) -> None:
    watch = watch_views(lake, gross="SELECT net * 1.2 AS price FROM prices", dear="FROM gross WHERE price > 9")
    assert check(watch) == []
    lake.write({"prices": pa.table({"cost": [1.0]})})
    (text,) = check(watch)
    assert text.startswith("view gross of job shop cannot be read: ")
    assert '"net"' in text
    lake.write({"prices": pa.table({"net": [1.0]})})
    assert check(watch) == []


def test_working_view_is_reported_when_a_new_column_makes_it_ambiguous(lake: Commits) -> None:
    lake.write({"prices": pa.table({"net": [1.0]}), "taxes": pa.table({"rate": [1.2]})})
    watch = watch_views(lake, gross="SELECT net * rate AS price FROM prices, taxes")
    assert check(watch) == []
    lake.write({"prices": pa.table({"rate": [1.0]})})
    assert len(check(watch)) == 1


def test_view_of_wide_waits_for_readings_and_a_missing_one_is_reported_once(lake: Commits) -> None:
    watch = watch_views(lake, air="SELECT ts, co2 FROM wide")
    assert check(watch) == []
    lake.write({"readings": readings_named("power")})
    assert len(check(watch)) == 1
    names = JobNameWatch(lake, default_job, ())
    names.check()
    assert watch.list_notices(names.fields()["warnings"]) == []
    lake.write({"readings": readings_named("co2")})
    assert check(watch) == []


def test_two_spellings_of_a_reading_cause_no_notice(lake: Commits) -> None:
    lake.write({"readings": readings_named("temp", "Temp", "ts")})
    assert check(ViewWatch(lake)) == []


def test_view_is_pinned_when_its_reading_arrives_and_can_read_the_rival_by_the_reported_name(lake: Commits) -> None:
    watch = watch_views(lake, air="SELECT ts, co2 FROM wide")
    lake.write({"readings": readings_named("co2")})
    assert check(watch) == []
    lake.write({"readings": readings_named("CO2")})
    (text,) = check(watch)
    assert "air of job shop keeps the numbers of 'co2' and has the others as 'CO2_3'" in text
    assert check(watch_views(lake, air="SELECT ts, co2, CO2_3 FROM wide")) == [text]
    names = JobNameWatch(lake, default_job, ())
    names.check()
    assert names.fields()["warnings"] == []


def test_new_rows_with_the_same_columns_cause_no_query(lake: Commits) -> None:
    watch = watch_views(lake, gross="SELECT net * 1.2 AS price FROM prices")
    with patch.object(InternalSnapshot, "describe", autospec=True, side_effect=InternalSnapshot.describe) as describe:
        for _ in range(3):
            lake.write({"prices": pa.table({"net": [1.0]})})
            assert check(watch) == []
    assert describe.call_count == 1
