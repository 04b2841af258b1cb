"""A query depends on the views and stored tables that it reads, however it names them, and on no others."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from edgewater.errors import RejectError
from lake.commits import open_commits
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.engine.registration import register_job
from tests.support.data.lake_rows import readings
from tests.support.data.registered_jobs import build_job, refresh

WINDOWS = "INTERVAL 1 HOUR, INTERVAL 1 HOUR"


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InternalSnapshot]:
    """Return 15 readings, of which the table `copied` has stored 10. The view `energy` waits for its lookup table."""
    job = build_job(copied="SELECT ts, device, value FROM readings")
    job.sql("energy", "SELECT ts, value * price AS cost FROM readings JOIN tariffs USING (device)")
    job.sql("labeled", "SELECT ts, 'energy' AS kind FROM copied")
    job.sql("windows", f"FROM hop('labeled', {WINDOWS})")
    with closing(open_commits(tmp_path_factory.mktemp("lake"), True)) as commits:
        commits.write({"readings": readings(10)})
        register_job(commits, job)
        refresh(commits)
        commits.write({"readings": readings(15, seq=2).slice(10)})
        yield commits.snapshot()


@pytest.mark.parametrize(
    "rows",
    [
        "FROM readings WHERE name != 'energy'",
        "SELECT value AS energy FROM readings /* energy */",
        "WITH energy AS (FROM readings) SELECT energy.value FROM energy",
        "FROM query('SELECT value AS energy FROM readings')",
        "FROM labeled WHERE kind = 'energy'",
        "FROM windows AS energy",
        "FROM query_table('copied') AS energy",
        "FROM query_table(['copied'])",
        f"FROM hop /* of a subquery */ ( /* here */ (FROM copied), {WINDOWS})",
    ],
)
def test_query_sees_all_rows_while_a_view_that_it_does_not_read_is_waiting(
    snapshot: InternalSnapshot, rows: str
) -> None:
    assert snapshot.query(f"SELECT count(*) AS n FROM ({rows})").dicts() == [{"n": 15}]


def test_histogram_of_a_stored_table_has_the_rows_since_its_last_refresh(snapshot: InternalSnapshot) -> None:
    counts = snapshot.query("SELECT count AS energy FROM histogram_values(copied, device)").arrow()["energy"]
    assert sum(counts.to_pylist()) == 15


def test_query_of_the_waiting_view_names_the_missing_table(snapshot: InternalSnapshot) -> None:
    with pytest.raises(RejectError, match="tariffs"):
        snapshot.query("FROM query_table('energy')")
