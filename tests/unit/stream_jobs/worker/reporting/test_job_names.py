"""Warnings about the steps and queries of jobs."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater import Job
from lake.commits import Commits, open_commits
from lake.tables.staging import PositionUpdate
from stream_jobs.engine.registration import register_job
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.worker.reporting.job_names import JobNameWatch
from tests.support.data.named_rows import readings_named, stream_rows

DEFAULT_JOB_LINK = PositionUpdate(
    job="readings", partition=0, origin_transaction=0, offset=1, topic_id="", last_record_crc=0, state=b""
)


@pytest.fixture
def lake(tmp_path: Path) -> Iterator[Commits]:
    with open_commits(tmp_path, create=True) as commits:
        yield commits


def job_reading(stream: str, *, keyed: bool = False) -> Job:
    job = Job("house")
    if keyed:
        job.step(stream=stream, table="openings", key="device")(lambda _row, _state: None)
    else:
        job.step(stream=stream, table="openings")(lambda rows: rows)
    return job


def unmatched(lake: Commits, job: Job, *streams_in_log: str) -> list[tuple[str, str]]:
    watch = JobNameWatch(lake, job, (), lambda: frozenset(streams_in_log))
    watch.check()
    return [(warning["name"], warning["nearest"]) for warning in watch.fields()["warnings"]]


@pytest.mark.parametrize("keyed", [False, True])
def test_step_edited_to_an_unknown_stream_is_reported_although_it_has_results(lake: Commits, keyed: bool) -> None:
    lake.write({"doors": stream_rows(), "openings": stream_rows()}, [DEFAULT_JOB_LINK])
    assert unmatched(lake, job_reading("door", keyed=keyed)) == [("door", "doors")]
    assert unmatched(lake, job_reading("doors", keyed=keyed)) == []
    assert unmatched(lake, job_reading("readings_text", keyed=keyed)) == []


def test_case_of_a_stream_matters_only_to_a_step_without_a_key(lake: Commits) -> None:
    lake.write({"doors": stream_rows()}, [DEFAULT_JOB_LINK])
    assert unmatched(lake, job_reading("doors"), "Doors") == [("doors", "Doors")]
    assert unmatched(lake, job_reading("doors", keyed=True), "Doors") == []


def test_stream_that_only_a_step_consumes_is_not_reported_even_after_a_restart(lake: Commits) -> None:
    assert unmatched(lake, job_reading("doors"), "readings") == [("doors", "")]
    assert unmatched(lake, job_reading("doors"), "readings", "doors") == []
    lake.write({"openings": stream_rows()})
    assert unmatched(lake, job_reading("doors"), "readings") == []
    assert unmatched(lake, job_reading("door"), "readings", "doors") == [("door", "doors")]


def test_default_job_reports_the_views_of_other_jobs_until_they_are_corrected(lake: Commits) -> None:
    lake.write({"readings": readings_named("power")})
    watch = JobNameWatch(lake, default_job, ())
    for name, expected in (("powr", [("house", "powr", "power")]), ("power", [])):
        job = Job("house")
        job.sql("used", f"FROM readings WHERE name = '{name}'")
        job.sql("total", "SELECT sum(value) FROM used")
        register_job(lake, job)
        watch.check()
        assert [(entry["job"], entry["name"], entry["nearest"]) for entry in watch.fields()["warnings"]] == expected


def test_stored_query_over_an_unknown_stream_is_reported_and_its_table_declared(lake: Commits) -> None:
    lake.write({"doors": stream_rows()})
    job = Job("house")
    job.sql("hours", "SELECT time_bucket(INTERVAL 1 HOUR, ts) AS start, count(*) FROM door GROUP BY ALL", stored=True)
    job.sql("view", "FROM doors")
    assert unmatched(lake, job) == [("door", "doors")]
    assert JobNameWatch(lake, job, ()).fields()["declared_tables"] == ["hours"]


def test_status_has_the_shortest_grace_period_of_all_jobs(lake: Commits) -> None:
    watch = JobNameWatch(lake, default_job, ())
    watch.check()
    assert "shortest_final_s" not in watch.fields()["catalog"]

    job = Job("house")
    job.sql("slow", "SELECT ts, device FROM readings", final="10 min")
    job.sql("fast", "SELECT ts, device FROM readings", final="2s")
    register_job(lake, job)
    watch.check()
    assert watch.fields()["catalog"]["shortest_final_s"] == 2
