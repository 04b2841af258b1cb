"""Test what `jobs rename` and `jobs delete` mean for the processes of a job."""

import random
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.status.status_file import read_status
from lake.commits import open_commits
from tests.support.fakes.worker_fakes import expected_rows
from tests.support.processes import Product, edgewater
from tests.support.services.worker_chain import Chain
from tests.support.wait import DEADLINE_S, until

BATCH_JOB = """
from edgewater import Job

job = Job({!r})

@job.step(stream="readings", table="copies")
def copy(rows):
    return rows.select(["ts", "device", "epoch", "seq", "row", "value"])
"""
SQL_JOB = """
from edgewater import Job

job = Job("house")
job.sql("sums", "SELECT device, count(*) AS n FROM readings GROUP BY ALL", stored=True)
"""


@pytest.fixture
def chain(tmp_path: Path) -> Iterator[Chain]:
    chain = Chain(tmp_path)
    try:
        yield chain
    finally:
        chain.producer.close()
        chain.log.stop()


def count_rows(chain: Chain, table: str) -> int:
    if not chain.query(f"FROM duckdb_views() WHERE view_name = '{table}'"):
        return 0
    return len(chain.query(f"FROM {table}"))


def test_batch_step_sees_each_row_once_across_a_rename(chain: Chain, tmp_path: Path) -> None:
    file, rng = tmp_path / "copies.py", random.Random(1)
    open_commits(chain.lake, create=True).close()
    for name in ("first", "second"):
        if name == "second":
            assert main(["jobs", "rename", "first", "second", "--dir", str(tmp_path)]) == 0
        file.write_text(BATCH_JOB.format(name))
        chain.produce(rng, 20)
        with chain.worker("copier", file):
            until(lambda: count_rows(chain, "copies") >= len(expected_rows(chain.ledger)), what=f"the rows of {name}")
    found = chain.query("SELECT device, epoch, seq, row, value FROM copies ORDER BY ALL")
    assert [tuple(row.values()) for row in found] == expected_rows(chain.ledger)


@pytest.mark.extended
def test_supervised_process_of_a_deleted_job_says_so_and_jobs_run_exits(
    chain: Chain, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "house.py"
    file.write_text(SQL_JOB)
    options = "--bootstrap-servers", chain.log.bootstrap_servers, "--run-dir", chain.run_dir
    shared = edgewater("worker", "run", "--job", file, "--lake", chain.lake, "--shared-engine", "true", *options)
    alone = edgewater("jobs", "run", file, "--dir", tmp_path, "--name", "alone", *options)
    with chain.worker(), Product(chain.run_dir, "worker-house", shared) as supervised:
        until(supervised.status, what="the job's registration")
        with subprocess.Popen(alone, stderr=subprocess.PIPE, text=True) as process:
            try:
                until(lambda: read_status(chain.run_dir, "alone"), what="the start of `jobs run`")
                assert main(["jobs", "delete", "house", "--yes", "--dir", str(tmp_path)]) == 0
                assert "job house has been deleted" in process.communicate(timeout=DEADLINE_S)[1]
            finally:
                process.kill()
        assert process.returncode == 0
        until(lambda: "job house has been deleted" in supervised.status()["waiting_for"], what="the status")
    assert "remove its file from `edgewater up`" in capsys.readouterr().out


@pytest.mark.extended
def test_added_step_catches_up_in_an_idle_log_and_its_ended_job_is_reported(chain: Chain, tmp_path: Path) -> None:
    file = tmp_path / "copies.py"
    first = BATCH_JOB.format("plant")
    added = first[first.index("@job") :].replace("copies", "more").replace("def copy", "def more")
    open_commits(chain.lake, create=True).close()
    chain.produce(random.Random(1), 60)
    expected = expected_rows(chain.ledger)

    for source, table in ((first, "copies"), (first + added, "more")):
        file.write_text(source)
        with chain.worker("copier", file):
            until(lambda table=table: count_rows(chain, table) >= len(expected), what=f"the rows of {table}")
    for table in ("copies", "more"):
        rows = chain.query(f"SELECT device, epoch, seq, row, value FROM {table} ORDER BY ALL")
        assert [tuple(row.values()) for row in rows] == expected

    with chain.worker() as worker:
        until(lambda: "job plant is stopped" in str(worker.status()), what="the warning")
