"""Kill the switches of `readings_1m` between table and view, and run them beside a writer and maintenance."""

import itertools
import shutil
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from lake.commits import open_commits
from lake.snapshot import unwrap_snapshot
from lake.user_transactions.minute_switch import MinuteSwitch
from lake.user_transactions.new_lake import open_worker_lake
from tests.support.data.lake_rows import readings
from tests.support.data.minutes import assert_minutes_match_readings, ingest
from tests.support.faults.lake_kills import Counts, Forks, forks, read_until_killed, read_while
from tests.support.wait import until

DAY_S = 86_400
LONGER_MINUTES = {"readings": 30 * DAY_S, "readings_1m": 365 * DAY_S}


@pytest.fixture(scope="module")
def server() -> Iterator[Forks]:
    with forks() as server:
        yield server


def _check_counts(data_lake: lake.Lake) -> None:
    (row,) = data_lake.query(
        "SELECT count(*) AS n, (SELECT sum(count) FROM readings_1m) AS counted FROM readings"
    ).dicts()
    assert row["n"] == row["counted"]


@pytest.mark.extended
@pytest.mark.parametrize("to_view", [True, False])
@pytest.mark.parametrize(
    "point",
    ["lake.prepare.before_write", "lake.decide.before_link", "lake.decide.after_link", "lake.publish.before_link"],
)
def test_killed_switch_keeps_the_answers_and_can_be_repeated(
    server: Forks, tmp_path: Path, point: str, to_view: bool
) -> None:
    with lake.open(tmp_path, create=True) as data_lake:
        ingest(data_lake, readings(200))
        MinuteSwitch(data_lake._commits).switch(to_view=not to_view)
    read_until_killed(
        server.start(point, "switcher", str(tmp_path), to_view), str(tmp_path), _check_counts, Counts(), point
    )
    with lake.open(tmp_path) as data_lake:
        ingest(data_lake, readings(200, seq=2))
        assert_minutes_match_readings(data_lake)
        MinuteSwitch(data_lake._commits).switch(to_view=to_view)
        assert unwrap_snapshot(data_lake.snapshot()).minutes_are_view == to_view
        assert bool(unwrap_snapshot(data_lake.snapshot()).as_stored().files("readings_1m")) != to_view
        assert_minutes_match_readings(data_lake)
        assert not data_lake._commits.examine(deep=True).findings


@pytest.mark.extended
def test_switches_beside_a_busy_writer_and_compaction_count_each_reading_once(tmp_path: Path) -> None:
    stopping, written = threading.Event(), []

    def write() -> None:
        with lake.open(tmp_path) as writer:
            while not stopping.wait(0.1):
                ingest(writer, readings(50, seq=len(written)))
                written.append(50)
                writer.maintain()

    with open_commits(tmp_path, create=True) as commits, ThreadPoolExecutor(1) as executor:
        writing = executor.submit(write)
        try:
            for to_view in (True, False) * 3:
                count = len(written) + 3
                until(lambda: len(written) >= count or writing.done())  # noqa: B023 - called at once
                assert MinuteSwitch(commits).switch(to_view=to_view)
                _check_counts(lake.Lake(commits))
        finally:
            stopping.set()
        writing.result()
        commits.publish()
        assert commits.snapshot().rows("readings") == sum(written)
        assert_minutes_match_readings(lake.Lake(commits))


@pytest.fixture(scope="module")
def aged_lake(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a worker's lake with a hundred readings each from 60 days, 40 days and a day ago."""
    folder = tmp_path_factory.mktemp("aged")
    with lake.Lake(open_worker_lake(folder)) as data_lake:
        for days in (60, 40, 1):
            rows = readings(100, seq=days)
            first_us = round((time.time() - days * DAY_S) * 1e6)
            times = pa.array(range(first_us, first_us + 100 * 60_000_000, 60_000_000), rows["ts"].type)
            ingest(data_lake, rows.set_column(0, "ts", times))
    return folder


def _check_all_minutes(data_lake: lake.Lake) -> None:
    sql = "SELECT sum(count)::BIGINT AS n, sum(sum) AS total FROM readings_1m"
    assert data_lake.query(sql).dicts() == [{"n": 300, "total": 3 * sum(range(100))}]


@pytest.mark.parametrize(
    "point",
    [
        "lake.decide.after_link",
        *(
            pytest.param(point, marks=pytest.mark.extended)
            for point in (
                "lake.prepare.before_write",
                "lake.decide.before_link",
                "lake.lease.after_link",
                "lake.apply.before_commit",
                "lake.apply.after_commit",
                "lake.publish.before_link",
                "lake.publish.after_link",
                "lake.expire.before_decide",
            )
        ),
    ],
)
def test_retention_that_is_added_later_loses_no_minute_whenever_the_worker_is_killed(
    server: Forks, aged_lake: Path, tmp_path: Path, point: str
) -> None:
    for passes in itertools.count(1):
        folder = str(shutil.copytree(aged_lake, tmp_path / str(passes)))
        worker = server.start(f"{point}:{passes}", "worker", folder, LONGER_MINUTES)
        status = read_while(worker, folder, _check_all_minutes, Counts())
        assert status in (0, -signal.SIGKILL)

        with open_commits(folder) as commits:
            commits.publish()  # A worker does that when it starts.
        assert read_while(server.start("", "worker", folder, LONGER_MINUTES), folder, _check_all_minutes, Counts()) == 0
        with open_commits(folder) as commits:
            assert (commits.snapshot().minutes_are_view, commits.snapshot().rows("readings")) == (False, 100)
            lake.Lake(commits).maintain(LONGER_MINUTES)  # The next scan deletes the files of the killed rebuild.
            assert not commits.examine(deep=True).findings
        if status == 0:
            break
    assert passes > 1, f"{point} was not passed"
