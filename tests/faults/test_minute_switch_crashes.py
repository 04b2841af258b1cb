"""Kill the switches of `readings_1m` between table and view, and run them beside a writer and maintenance."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import lake
from lake.commits import open_commits
from lake.snapshot import unwrap_snapshot
from lake.user_transactions.minute_switch import MinuteSwitch
from tests.support.data.lake_rows import readings
from tests.support.data.minutes import assert_minutes_match_readings, ingest
from tests.support.faults.lake_kills import Counts, Forks, forks, read_until_killed
from tests.support.wait import until

pytestmark = pytest.mark.extended


@pytest.fixture(scope="module")
def server() -> Iterator[Forks]:
    with forks() as server:
        yield server


def _check_counts(data_lake: lake.Lake) -> None:
    (row,) = data_lake.query(
        "SELECT count(*) AS n, (SELECT sum(count) FROM readings_1m) AS counted FROM readings"
    ).dicts()
    assert row["n"] == row["counted"]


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
