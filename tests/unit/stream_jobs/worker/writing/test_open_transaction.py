"""The minutes of a worker's transaction, which may stay open while `readings_1m` is switched."""

import math
import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from edgewater.errors import FencedError
from edgewater.protocol import wire
from edgewater.protocol.columns import float_column, string_column, timestamp_column
from edgewater.system.clock import ManualClock
from lake.commits import Commits, open_commits
from lake.tables.staging import PositionUpdate
from lake.user_transactions.guard import AppendGuard
from lake.user_transactions.minute_switch import MinuteSwitch
from stream_jobs.jobs.default_job import job
from stream_jobs.worker.writing.lake_writer import LakeWriter
from tests.support.fakes.worker_fakes import NOW_US, MemoryLog, epoch, records_of

MINUTES_SQL = "SELECT minute, name, count, nan_count, sum, min, max, last_ts FROM readings_1m ORDER BY ALL"
ORACLE_SQL = """
    SELECT time_bucket(INTERVAL 1 MINUTE, ts) AS minute, name, count(number) AS count,
        count(*) FILTER (isnan(value)) AS nan_count, sum(number) AS sum, min(number) AS min, max(number) AS max,
        max(ts) AS last_ts
    FROM (SELECT *, if(isnan(value), NULL, value) AS number FROM readings WHERE value IS NOT NULL)
    GROUP BY ALL ORDER BY ALL
"""


def make_message(generator: random.Random, seq: int) -> bytes:
    """Return readings of two names in two minutes, out of order and with nulls and NaN."""
    columns = [
        timestamp_column("ts", [NOW_US - generator.randrange(60_000_000) for _ in range(8)]),
        string_column("name", ["a", "b"] * 4),
        float_column("value", [1.0, *generator.choices([None, math.nan, 2.5, -7.0], k=7)]),
    ]
    return wire.encode_batch(
        wire.encode_columns(columns), device="pi", epoch=epoch(), seq=seq, rows=8, stream="readings"
    )


class Worker:
    """The default job's writer on a real lake, with one partition."""

    def __init__(self, commits: Commits, seed: int) -> None:
        self.commits = commits
        self._generator = random.Random(seed)
        self._log = MemoryLog()
        self._messages: list[bytes] = []
        clock = ManualClock()
        self.writer = LakeWriter(
            job=job, lake=commits, link=PositionUpdate, open_log=lambda: self._log, clock=clock, alarm=print,
            check=AppendGuard(commits, clock).check, commit_delay_max_s=300,
        )  # fmt: skip
        self.restore()

    def restore(self) -> None:
        self._partitions = self.writer.restore_partitions([0], lambda: False)

    def receive(self, *, hold: bool = True) -> None:
        """Add a message to the log, and write all those that the partition lacks."""
        self._messages.append(make_message(self._generator, len(self._messages) + 1))
        self._log.append(0, self._messages[-1])
        offset = self._partitions[0].dedup.next_offset
        records = {0: records_of(0, self._messages[offset:], offset)}
        self.writer.write_micro_batch(self._partitions, records, lambda: False, hold=hold)
        self.commits.publish()

    def check(self, *, is_held: bool) -> None:
        snapshot = self.commits.snapshot()
        assert (snapshot.rows("readings"), snapshot.has_uncommitted_rows) == (8 * len(self._messages), is_held)
        assert snapshot.query(MINUTES_SQL).dicts() == snapshot.query(ORACLE_SQL).dicts()


@pytest.fixture
def worker(tmp_path: Path, seed: int) -> Iterator[Worker]:
    with open_commits(tmp_path, create=True) as commits:
        created = Worker(commits, seed)
        with closing(created.writer):
            created.receive(hold=False)
            yield created


def test_transaction_of_many_micro_batches_has_one_row_for_each_minute(worker: Worker) -> None:
    earlier_rows = worker.commits.snapshot().rows("readings_1m")
    for _ in range(12):
        worker.receive()
    worker.check(is_held=True)

    worker.receive(hold=False)
    worker.check(is_held=False)
    snapshot = worker.commits.snapshot()
    assert snapshot.rows("readings_1m") - earlier_rows <= len(snapshot.query(ORACLE_SQL).dicts())


def test_no_minutes_are_computed_for_a_view(worker: Worker, monkeypatch: pytest.MonkeyPatch) -> None:
    MinuteSwitch(worker.commits).switch(to_view=True)
    monkeypatch.setattr("lake.tables.aggregate.floor_to_minute", lambda _: pytest.fail("minutes were computed"))
    for hold in (True, False):
        worker.receive(hold=hold)
        worker.check(is_held=hold)


@pytest.mark.parametrize("is_flushed", [False, True])
def test_rows_that_were_held_during_a_switch_to_the_table_get_their_minutes(worker: Worker, is_flushed: bool) -> None:
    MinuteSwitch(worker.commits).switch(to_view=True)
    worker.receive()
    MinuteSwitch(worker.commits).switch(to_view=False)
    worker.check(is_held=True)

    if is_flushed:
        assert worker.commits.flush_uncommitted()
        worker.commits.publish()
    else:
        worker.receive(hold=False)
    worker.check(is_held=False)


def test_commit_that_was_prepared_before_a_switch_to_the_table_is_repeated_with_its_minutes(
    worker: Worker, monkeypatch: pytest.MonkeyPatch
) -> None:
    def commit_after_switch(prepared: Any) -> int:
        monkeypatch.undo()
        MinuteSwitch(worker.commits).switch(to_view=False)
        return worker.commits.commit(prepared)

    MinuteSwitch(worker.commits).switch(to_view=True)
    monkeypatch.setattr(worker.commits, "commit", commit_after_switch)
    with pytest.raises(FencedError, match="prepare it again"):
        worker.receive(hold=False)

    worker.restore()
    worker.receive(hold=False)
    worker.check(is_held=False)
