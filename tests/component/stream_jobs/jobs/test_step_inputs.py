"""Tests for steps without `key=` that name a table as their stream."""

import argparse
from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater.testing import JobKit
from lake.commits import open_commits
from stream_jobs.cli.jobs import add_jobs_commands
from stream_jobs.engine.registration import register_job
from stream_jobs.jobs.loader import load_job

SOURCE = """
from edgewater import Job
job = Job("power")
@job.step(stream="{stream}", table="watts")
def multiply(rows):
    return rows
"""
REMEDY = "step multiply of job power gets no rows, because .* is a table or view.*add stored=True"


def write_job(folder: Path, stream: str) -> Path:
    file = folder / "power.py"
    file.write_text(SOURCE.format(stream=stream))
    return file


def test_jobs_check_and_the_kit_refuse_the_step_and_a_worker_only_warns(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = write_job(tmp_path, "wide")
    parser = argparse.ArgumentParser()
    add_jobs_commands(parser)
    arguments = parser.parse_args(["check", str(file)])
    with pytest.raises(StopError, match=REMEDY):
        arguments.run(arguments)
    with pytest.raises(StopError, match=REMEDY):
        JobKit(file)

    with open_commits(tmp_path / "lake", create=True) as lake:
        assert register_job(lake, load_job(file)) == "power"
    assert "gets no rows, because wide is" in caplog.text


def test_kit_refuses_a_step_over_the_table_of_another_step(tmp_path: Path) -> None:
    job = load_job(write_job(tmp_path, "amperes"))
    job.step(stream="readings", table="amperes")(lambda rows: rows)
    with pytest.raises(StopError, match=REMEDY):
        JobKit(job)
