"""`edgewater jobs rerun` judges the new results before it registers the job or replaces anything."""

import sys
from datetime import timedelta
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from lake.commits import open_commits
from lake.snapshots.progress import Retention
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.jobs.job import Job
from tests.support.data.keyed_steps import FIRST

JOB = """
from edgewater import Job
job = Job("bills")
{more}
@job.step(stream={stream!r}, table="bills", key={key!r})
def bill(row, state):
    wh = row["wh"]
    return {result}
"""
GOOD = "{'energy': wh}"
TEXT = "{'energy': 'much'}"
VIEW = "job.sql('doubled', 'SELECT ts, device, 2 * wh AS wh FROM charges')"


class Site:
    """Device `a` has the values 0 to 3, and `b` has 4 to 7. Both plugs of a device report on each of two days."""

    def __init__(self, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.folder = folder
        self.capsys = capsys
        self.lake = open_commits(folder, create=True)
        rows = [
            {"ts": FIRST + timedelta(wh // 2 % 2), "device": "ab"[wh // 4], "plug": wh % 2, "wh": wh} for wh in range(8)
        ]
        self.lake.write({"charges": pa.Table.from_pylist(rows)})
        self.lake.close()

    def run(self, result, *flags, key="device", stream="charges", more=""):
        file = self.folder / "bills.py"
        file.write_text(JOB.format(result=result, key=key, stream=stream, more=more))
        status = main(["jobs", "rerun", str(file), "--dir", str(self.folder), *flags])
        return status, self.capsys.readouterr()

    def rerun(self, *arguments, **options) -> str:
        status, output = self.run(*arguments, **options)
        assert status == 0, output.err
        return output.out

    def expect_refusal(self, *arguments, **options) -> str:
        before = self.lake.snapshot().transaction
        status, output = self.run(*arguments, **options)
        assert (status, output.out) == (1, "")
        assert "nothing was replaced" in output.err
        assert self.lake.snapshot().transaction == before
        assert not [*self.folder.glob("*.notes")]
        return output.err

    def read(self, column="energy"):
        return self.lake.snapshot().query(f"SELECT {column} FROM bills ORDER BY 1").arrow()[0].to_pylist()


@pytest.fixture
def site(tmp_path, capsys, monkeypatch) -> Site:
    monkeypatch.setattr(sys, "path", [*sys.path])
    return Site(tmp_path, capsys)


def test_failing_row_that_had_a_result_is_previewed_refused_and_then_accepted(site) -> None:
    site.rerun(GOOD)
    broken = f"typo if wh == 5 else [{GOOD}] * 2"

    status, preview = site.run(broken, "--diff")
    assert status == 0
    assert "would be refused" in preview.err

    error = site.expect_refusal(broken)
    assert "NameError" in error.splitlines()[0]
    assert '"wh":5' in error
    assert "--accept-failures" in error

    site.rerun(broken, "--accept-failures")
    assert site.read() == sorted([0, 1, 2, 3, 4, 6, 7] * 2)


@pytest.mark.parametrize(
    ("old", "new", "key"),
    [
        pytest.param(f"{GOOD} if wh == 3 else None", "typo if wh == 0 else None", "device", id="its key loses results"),
        pytest.param(f"typo if wh % 2 else {GOOD}", f"{GOOD} if wh % 2 else typo", "device", id="the other plug fails"),
        pytest.param(
            GOOD, f"typo if wh == 5 else [{GOOD}] * 2", ("device", "plug"), id="longer key", marks=pytest.mark.extended
        ),
        pytest.param(GOOD, "typo", "plug", id="other key"),
        pytest.param(
            "{'device': 'x'}", "typo", "plug", id="other key after an overridden one", marks=pytest.mark.extended
        ),
    ],
)
def test_failures_that_cost_results_are_refused(site, old, new, key) -> None:
    site.rerun(old)
    site.expect_refusal(new, key=key)


@pytest.mark.parametrize("key", ["device", pytest.param(("device", "plug"), marks=pytest.mark.extended)])
@pytest.mark.parametrize(
    "old",
    [
        pytest.param(f"typo if wh == 0 else {GOOD}", id="the row failed before"),
        pytest.param(f"{GOOD} if wh > 3 else None", id="only another key loses results"),
    ],
)
def test_failures_that_cost_nothing_are_committed(site, old, key) -> None:
    site.rerun(old)
    assert "1 row failed" in site.rerun(f"{GOOD} if 7 // wh == 1 and wh > 5 else None", key=key)
    assert site.read() == [6, 7]


@pytest.mark.extended
def test_failures_before_from_are_not_judged(site) -> None:
    site.rerun(GOOD)
    site.rerun("{'energy': 10 * wh} if wh else typo", "--from", "2026-01-02")
    assert site.read() == [0, 1, 4, 5, 20, 30, 60, 70]


def test_step_is_tried_on_a_view_that_is_not_registered_and_gets_each_row_once(site, monkeypatch) -> None:
    site.rerun(GOOD)
    site.expect_refusal("typo", stream="doubled", more=VIEW)
    assert "needs doubled" in site.expect_refusal(GOOD, stream="doubled")

    row_counts = []
    real_run = LocalRunner.run

    def count_and_run(runner, request):
        row_counts.append(len(request.times))
        return real_run(runner, request)

    monkeypatch.setattr(LocalRunner, "run", count_and_run)
    assert site.rerun(GOOD, stream="doubled", more=VIEW).startswith("bills: 7 rows removed, 7 added")
    assert (site.read(), sum(row_counts)) == ([*range(0, 16, 2)], 8)


def test_renamed_column_stays_and_is_named(site) -> None:
    assert "empty" not in site.rerun(GOOD)
    notes = [line for line in site.rerun("{'kwh': wh or None}").splitlines() if "empty" in line]
    assert notes == ["bills: column energy stays in the table, but is empty in all new results"]
    assert site.read() == [None] * 8


def test_changed_type_cannot_be_accepted_and_its_remedy_works(site) -> None:
    site.rerun(GOOD)
    error = site.expect_refusal(TEXT, "--accept-failures")
    assert "energy" in error.splitlines()[0]
    assert "`edgewater jobs delete bills --data`" in error
    assert "--accept-failures" not in error

    assert main(["jobs", "delete", "bills", "--data", "--yes", "--dir", str(site.folder)]) == 0
    site.rerun(TEXT)
    assert site.read() == ["much"] * 8


@pytest.mark.parametrize(
    "obstacle",
    ["retention", *(pytest.param(name, marks=pytest.mark.extended) for name in ("reader", "step without state"))],
)
def test_deleting_the_job_is_advised_only_if_everything_can_be_recomputed(site, obstacle) -> None:
    more = "job.step(stream='doors', table='copies')(lambda rows: rows)" if obstacle == "step without state" else ""
    site.rerun(GOOD, more=more)
    if obstacle == "retention":
        site.lake.write({}, [site.lake.snapshot().progress.update_retention("charges", Retention(None, 1))])
    if obstacle == "reader":
        reader = Job("reader")
        reader.sql("all_bills", "FROM bills")
        register_job(site.lake, reader)
    site.lake.close()

    error = site.expect_refusal(TEXT)
    assert "a new name" in error
    assert "jobs delete" not in error


def test_rerun_uses_the_view_in_the_file_and_judges_it(site) -> None:
    site.rerun(GOOD, stream="doubled", more=VIEW)
    site.expect_refusal(GOOD, stream="doubled", more=VIEW.replace("AS wh", "AS kwh"))

    tripled = VIEW.replace("2 * wh", "3 * wh")
    assert site.rerun(GOOD, "--diff", stream="doubled", more=tripled).startswith("bills: 6 rows removed, 6 added")
    assert site.read() == [*range(0, 16, 2)]
    site.rerun(GOOD, stream="doubled", more=tripled)
    assert site.read() == [*range(0, 24, 3)]


def test_rerun_says_that_a_stored_input_has_not_got_its_edit(site) -> None:
    stored = VIEW.replace("')", "', stored=True)")
    assert "earlier query" not in site.run(GOOD, stream="doubled", more=stored)[1].err
    _, output = site.run(GOOD, stream="doubled", more=stored.replace("2 * wh", "3 * wh"))
    assert "the rows of doubled are still those of its earlier query" in output.err
