"""Tests that the checks refuse `final=` over the table of a stateful step, while the job's other tables still run."""

import pytest

from edgewater.errors import StopError
from edgewater.system.shared_files import last_good_files
from edgewater.testing import JobKit
from edgewater_server.operations.check.jobs import check_jobs
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from stream_jobs.jobs.loader import load_job
from tests.support.forked import run
from tests.support.processes import edgewater

ADVICE = "hourly: final= is for a query over a stream, and kept is the table of a keyed or stored step"
KEYED = 'job.step(stream="orders", table="kept", key="device")(lambda row, state: {"amount": row["amount"]})'
STORED = 'job.step(stream="orders", table="kept", stored=True)(lambda rows: rows)'
PLAIN = 'job.step(stream="orders", table="kept")(lambda rows: rows)'
VIEW = 'job.sql("large", "FROM kept WHERE amount > 1")'


def sum_hourly(source):
    query = f"SELECT time_bucket(INTERVAL 1 HOUR, ts) AS ts, sum(amount) AS total FROM {source} GROUP BY ALL"
    return f'job.sql("hourly", "{query}", final="1 min")'


def write_job(folder, name, *lines):
    file = folder / f"{name}.py"
    file.write_text("\n".join(["from edgewater import Job", f"job = Job({name!r})", *lines, ""]))
    return file


@pytest.mark.parametrize("lines", [(KEYED, sum_hourly("kept")), (STORED, VIEW, sum_hourly("large"))])
def test_kit_refuses_final_over_a_stateful_step_but_a_worker_registers_the_job(tmp_path, lines):
    file = write_job(tmp_path, "sales", *lines)
    with pytest.raises(StopError, match=f"{ADVICE}.*use stored=True"):
        JobKit(file)

    with open_commits(tmp_path / "lake", create=True) as lake:
        assert register_job(lake, load_job(file)) == "sales"


def test_final_over_a_plain_step_or_joined_to_a_keyed_one_has_results(tmp_path):
    joined = 'job.sql("hourly", "SELECT o.ts, k.amount AS total FROM orders o JOIN kept k USING (device)", final="1 s")'
    for name, lines in {"plain": (PLAIN, sum_hourly("kept")), "joined": (KEYED, joined)}.items():
        kit = JobKit(write_job(tmp_path, name, *lines))
        kit.feed("orders", [{"amount": 2.0}])
        assert kit.tables["hourly"]["total"].to_pylist() == [2.0]


def test_check_refuses_final_over_the_step_of_a_later_job(tmp_path):
    files = [write_job(tmp_path, "bills", sum_hourly("kept")), write_job(tmp_path, "sales", KEYED)]
    open_commits(tmp_path / "lake", create=True).close()

    (error,) = check_jobs(files, {}, str(tmp_path / "lake"), None, None).findings.errors
    assert error.startswith(f"{files[0]}:3: {ADVICE}")


def test_jobs_check_refuses_final_over_a_step_unless_up_asks(tmp_path, monkeypatch):
    file = write_job(tmp_path, "sales", KEYED, sum_hourly("kept"))
    refused = run(edgewater("jobs", "check", str(file)))
    assert refused.returncode == 1
    assert f"sales.py:4: {ADVICE}" in refused.stderr

    monkeypatch.setenv(last_good_files.VARIABLE, str(tmp_path / "copies"))
    assert run(edgewater("jobs", "check", str(file))).returncode == 0
