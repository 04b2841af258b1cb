"""Tests that trimming never deletes records that a consumer still needs."""

from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from edgewater.errors import RetryError, StopError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from edgewater.system.clock import ManualClock
from lake.maintenance.report import MaintenanceReport
from stream_jobs.checkpoints.records import (
    CHECKPOINTS_KEPT,
    Checkpoint,
    StoredCheckpoint,
    encode_checkpoint,
    retained_positions,
)
from stream_jobs.kafka.client import LogChangedError, LogRecord
from stream_jobs.worker.log_trimming import INTERVAL_S, LogTrimmer, RetentionBound, find_retention_bound
from stream_jobs.worker.maintenance_thread import MaintenanceThread
from tests.support.wait import until

TOPIC = "a1"
offsets = st.integers(0, 1000)


class _Clock:
    now_s = 1000.0

    def monotonic_s(self) -> float:
        return self.now_s

    def time_us(self) -> int:
        return int(self.now_s * 1e6)


def crc_at(offset: int, content: bytes = b"") -> int:
    """Return the checksum that a consumer at `offset` has stored."""
    return LogRecord(offset - 1, (offset - 1) * 1000, None, content).crc32


class _Log:
    """A fake partition 0 with one record per second from time 0, and checkpoints at the given offsets."""

    content = b""
    checkpoint_times_s: tuple[int, ...] = ()
    """When the first checkpoints were written. The others are new."""
    deletes_checkpoint = False
    """Whether a bridge deletes the first checkpoint when they are to be read."""

    def __init__(self, end: int, checkpoints: list[int]) -> None:
        self.first_checkpoint = 0
        self.start, self.stop, self.closed = 0, end, 0
        self.committed: dict[str, dict[int, int]] = {}
        self.values = []
        for offset in checkpoints:
            dedup = PartitionDedup(0, [0] * 256)
            dedup.next_offset = offset
            self.values.append(encode_checkpoint(TOPIC, dedup, crc_at(offset)))

    def topic_id(self, _topic: str) -> str:
        return TOPIC

    def partition_count(self, _topic: str) -> int:
        return 1

    def offsets(self, topic: str, _partition: int) -> tuple[int, int]:
        return (self.start, self.stop) if topic == LOG_BATCHES else (self.first_checkpoint, len(self.values))

    def offset_at(self, topic: str, _partition: int, time_ms: int) -> int:
        if topic == LOG_CHECKPOINTS:
            return sum(time_s * 1000 < time_ms for time_s in self.checkpoint_times_s)
        return min(self.stop, max(self.start, -(-time_ms // 1000)))

    def committed_offsets(self, _topic: str) -> dict[str, dict[int, int]]:
        return self.committed

    def read(self, topic: str, _partition: int, start: int, end: int) -> Iterator[LogRecord]:
        if topic == LOG_CHECKPOINTS:
            if self.deletes_checkpoint:
                self.first_checkpoint = 1
            if start < self.first_checkpoint:
                raise LogChangedError("records 0 to 0 are deleted already")
            return (LogRecord(n, 0, None, self.values[n]) for n in range(start, end))
        return (LogRecord(n, n * 1000, None, self.content) for n in range(start, end))

    def delete_records(self, topic: str, _partition: int, before: int) -> None:
        assert topic == LOG_BATCHES
        assert self.start < before < self.stop
        self.start = before

    def close(self) -> None:
        self.closed += 1


def chain(offset: int, topic_id: str = TOPIC, content: bytes = b"") -> Checkpoint:
    """Build a job's position in the lake."""
    return Checkpoint(2, topic_id, offset, b"", crc_at(offset, content))


def trimming(log: _Log, written: dict[tuple[str, int], Any], kept_s: float) -> tuple[LogTrimmer, _Clock]:
    """Build a trimmer for `log` whose clock is at second 1000."""
    clock = _Clock()
    return LogTrimmer(lambda: log, lambda: written, kept_s, clock), clock


@pytest.mark.parametrize(("marker", "start"), [(0, 799), (301, 299)])
def test_log_keeps_the_records_that_a_step_catches_up_on(marker: int, start: int) -> None:
    log = _Log(900, [850])
    trimmer, _ = trimming(log, {("plant", 0): chain(800), ("plant/coverage", 0): chain(marker, "")}, 1.0)
    trimmer.trim_if_due()
    assert log.start == start


class TestLowest:
    @given(jobs=st.lists(offsets, min_size=1, max_size=4), groups=st.lists(offsets, max_size=3), age=offsets,
           checkpoint=st.none() | offsets)  # fmt: skip
    def test_retention_bound_is_the_lowest_of_all_offsets(
        self, jobs: list[int], groups: list[int], age: int, checkpoint: int | None
    ) -> None:
        written = {(f"job{n}", 3): offset for n, offset in enumerate(jobs)}
        committed = {f"group{n}": {3: offset} for n, offset in enumerate(groups)}
        held = find_retention_bound(3, written, committed, checkpoint, age)
        assert held.offset == min([*jobs, *groups, age, checkpoint or 0])

    @pytest.mark.parametrize(
        ("written", "committed", "by"),
        [
            ({("a", 0): 90, ("b", 1): 90}, {}, "job b"),  # b has not written anything of partition 0
            ({("a", 0): 90}, {"g": {1: 50}}, "group g"),  # reads the topic, and has not read this partition
            ({("a", 0): 90}, {"g": {0: 0}}, "group g"),
        ],
    )
    def test_consumer_without_an_offset_in_the_partition_retains_everything(
        self, written: dict[Any, Any], committed: dict[str, dict[int, int]], by: str
    ) -> None:
        assert find_retention_bound(0, written, committed, 80, 70) == RetentionBound(0, by)


class TestWrongClock:
    def test_age_is_measured_by_the_trusted_time(self) -> None:
        log = _Log(900, [850])
        trimmer = LogTrimmer(lambda: log, lambda: {("a", 0): chain(900)}, 200, _Clock(), lambda now_us: now_us // 2)
        trimmer.trim_if_due()
        assert log.start == 299

    @pytest.mark.parametrize(("ahead", "start"), [(range(100, 200), 799), (range(100, 820), 99), (range(900), 0)])
    def test_records_from_the_future_are_old_once_a_later_one_is(self, ahead: range, start: int) -> None:
        times_ms = [10**12 if offset in ahead else offset * 1000 for offset in range(900)]

        class JumpingLog(_Log):
            def offset_at(self, _topic: str, _partition: int, time_ms: int) -> int:
                return next((offset for offset in range(900) if times_ms[offset] >= time_ms), 900)

            def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]:
                if topic == LOG_CHECKPOINTS:
                    return super().read(topic, partition, start, end)
                return (LogRecord(offset, times_ms[offset], None, self.content) for offset in range(start, end))

        log = JumpingLog(900, [850])
        trimming(log, {("a", 0): chain(900)}, 200)[0].trim_if_due()
        assert log.start == start


class TestTrimming:
    def test_old_consumed_records_are_deleted_except_the_last(self) -> None:
        log = _Log(900, [100, 600, 850])
        log.committed = {"other": {0: 700}}
        subject, clock = trimming(log, {("job", 0): chain(800)}, 100)
        assert subject.trim_if_due() == "deleted 99 consumed records from the log"
        assert (log.start, log.closed) == (99, 1)
        assert subject.fields() == {
            "log_records_deleted": 99, "log_kept_from": {"0": [100, "the bridges' oldest checkpoint"]}
        }  # fmt: skip
        log.values = log.values[1:]
        assert subject.trim_if_due() is None
        clock.now_s += INTERVAL_S
        assert subject.trim_if_due() == "deleted 500 consumed records from the log"
        assert log.start == 599

    @pytest.mark.parametrize(
        ("written_s", "start"), [((100, 200, 300), 299), ((100, 699, 701), 199), ((701, 702, 703), 99)]
    )
    def test_quiet_log_is_kept_from_the_checkpoint_of_five_minutes_ago(
        self, written_s: tuple[int, ...], start: int
    ) -> None:
        log = _Log(300, [100, 200, 300])
        log.checkpoint_times_s = written_s
        trimming(log, {("job", 0): chain(300)}, 10)[0].trim_if_due()
        assert log.start == start

    def test_deleted_job_and_its_group_retain_nothing(self) -> None:
        log = _Log(900, [900])
        log.committed = {"edgewater-deleted": {0: 5}, "edgewater-elsewhere": {0: 700}}
        subject, _ = trimming(log, {("job", 0): chain(800), ("deleted", 0): chain(0, "")}, 0)
        subject.trim_if_due()
        assert subject.fields()["log_kept_from"] == {"0": [700, "group edgewater-elsewhere"]}

    def test_recent_records_are_retained_by_append_time(self) -> None:
        log = _Log(900, [900])
        subject, _ = trimming(log, {("job", 0): chain(900)}, 400)
        assert subject.trim_if_due() == "deleted 599 consumed records from the log"
        assert subject.fields()["log_kept_from"] == {"0": [600, "its age"]}

    @pytest.mark.parametrize("stands", [chain(800, "gone"), chain(800, content=b"other"), chain(901)])
    def test_position_from_another_log_history_retains_everything(self, stands: Checkpoint) -> None:
        log = _Log(900, [900])
        subject, _ = trimming(log, {("job", 0): stands}, 0)
        assert subject.trim_if_due() is None
        assert subject.fields()["log_kept_from"] == {"0": [0, "job job"]}

    def test_checkpoint_from_another_log_history_retains_everything(self) -> None:
        log = _Log(900, [850])
        log.content = b"other"
        subject, _ = trimming(log, {("job", 0): chain(800, content=b"other")}, 0)
        assert subject.trim_if_due() is None
        assert subject.fields()["log_kept_from"] == {"0": [0, "the bridges' oldest checkpoint"]}

    def test_trimming_tolerates_a_checkpoint_deleted_while_it_is_read(self) -> None:
        log = _Log(1000, [200, 400, 600])
        log.deletes_checkpoint = True
        subject, _ = trimming(log, {("job", 0): chain(900)}, 0)
        assert subject.trim_if_due() == "deleted 399 consumed records from the log"

    def test_nothing_is_deleted_before_the_first_commit(self) -> None:
        log = _Log(900, [900])
        subject, _ = trimming(log, {}, 0)
        assert subject.trim_if_due() is None
        assert log.start == 0


def test_job_without_steps_and_its_group_retain_nothing() -> None:
    log = _Log(900, [900])
    log.committed = {"edgewater-heat": {0: 5}}
    positions = {("readings", 0): chain(800), ("heat", 0): chain(5)}
    LogTrimmer(lambda: log, lambda: positions, 0, _Clock(), list_jobs_without_steps=lambda: {"heat"}).trim_if_due()
    assert log.start == 799


def test_worker_trims_nothing_until_its_group_has_admitted_it() -> None:
    log = _Log(900, [900])
    trimmer = LogTrimmer(lambda: log, lambda: {("readings", 0): chain(800)}, 0, _Clock())
    may_trim = Mock(side_effect=[False, True])
    thread = MaintenanceThread(_Busy, 1.0, _Clock(), pytest.fail, trimming=trimmer, may_trim=may_trim)

    thread._trim_log(Mock(elected=True))
    assert log.start == 0
    thread._trim_log(Mock(elected=True))
    assert log.start == 799


class TestNotices:
    DAY_S = 86_400

    @staticmethod
    def run_round(trimmer: LogTrimmer, clock: _Clock) -> list[str]:
        clock.now_s += INTERVAL_S
        trimmer.trim_if_due()
        return [notice["text"] for notice in trimmer.notices]

    def test_each_lasting_holder_is_named_until_it_lets_go(self) -> None:
        log = _Log(900, [])
        log.committed = {"edgewater-heat": {0: 60}, "billing": {0: 120}}
        positions = {("readings", 0): chain(900), ("heat", 0): chain(60)}
        clock = _Clock()
        clock.now_s = 3 * self.DAY_S
        trimmer = LogTrimmer(lambda: log, lambda: positions, self.DAY_S, clock, list_job_names=lambda: {"heat": "warm"})
        assert self.run_round(trimmer, clock) == []

        bridge, group, job = self.run_round(trimmer, clock)
        assert "`edgewater bridge run`" in bridge
        assert "00:02:00Z, far longer than log_retention_s, because consumer group billing" in group
        assert "`edgewater jobs delete warm`" in job

        log = _Log(900, [900])
        del positions["heat", 0]
        assert self.run_round(trimmer, clock) == []

    @pytest.mark.parametrize(
        ("days", "checkpoints", "offset"),
        [
            pytest.param(1.9, [], 5, id="less than twice the retention"),
            pytest.param(30, [900], 899, id="only the last record"),
            pytest.param(30, [100, 900], 900, id="the bridge has just caught up"),
        ],
    )
    def test_no_warning_for(self, days: float, checkpoints: list[int], offset: int) -> None:
        trimmer, clock = trimming(_Log(900, checkpoints), {("heat", 0): chain(offset)}, self.DAY_S)
        clock.now_s = days * self.DAY_S
        self.run_round(trimmer, clock)
        assert self.run_round(trimmer, clock) == []

    def test_third_failure_in_a_row_is_an_alert_until_trimming_works(self) -> None:
        open_log = Mock(side_effect=[*[StopError("not authorized")] * 3, _Log(900, [900])])
        clock = _Clock()
        trimmer = LogTrimmer(open_log, lambda: {("heat", 0): chain(900)}, 0, clock)
        for _ in range(3):
            assert not trimmer.notices
            with pytest.raises(StopError):
                self.run_round(trimmer, clock)

        thread = MaintenanceThread(_Busy, 1.0, clock, pytest.fail, trimming=trimmer)
        thread._maintenance = _Busy()
        assert thread.list_notices()[0]["text"].endswith("keeps failing: not authorized")
        assert self.run_round(trimmer, clock) == []


def kept(offset: int, position: int, topic_id: str = TOPIC) -> StoredCheckpoint:
    """Build a checkpoint."""
    return StoredCheckpoint(position, Checkpoint(2, topic_id, offset, b"", 1))


def test_newest_checkpoints_up_to_the_valid_one_are_retained() -> None:
    few = [kept(n, n) for n in range(CHECKPOINTS_KEPT)]
    assert retained_positions(few, few[-1]) == list(range(CHECKPOINTS_KEPT))
    many = [kept(n, n) for n in range(30)]
    assert retained_positions(many, many[20]) == list(range(21 - CHECKPOINTS_KEPT, 21))
    others = [kept(n, n, "gone") for n in range(5)] + [kept(9, 5)]
    assert retained_positions(others, others[-1]) == [5]


class _Busy:
    """Fake maintenance that always has something to compact."""

    def __init__(self) -> None:
        self.report = MaintenanceReport(elected=True)

    def step(self, _rest: object) -> str:
        return "merged"


def test_log_is_trimmed_even_if_maintenance_is_always_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the busiest deployments would fill the log's disk."""
    monkeypatch.setattr("stream_jobs.worker.maintenance_thread._IDLE_S", 0.001)
    log = _Log(900, [850])
    subject, _ = trimming(log, {("job", 0): chain(800)}, 100)
    upkeep = MaintenanceThread(_Busy, 1.0, ManualClock(), pytest.fail, trimming=subject)
    upkeep.start()
    until(lambda: log.start > 0, what="the log to be trimmed")
    upkeep.close()


@pytest.mark.parametrize("error", [RetryError("no space left"), ValueError("a bug")])
def test_log_is_trimmed_while_maintenance_fails(monkeypatch: pytest.MonkeyPatch, error: Exception) -> None:
    monkeypatch.setattr("stream_jobs.worker.maintenance_thread._IDLE_S", 0.001)
    log = _Log(900, [850])
    trimmer, _ = trimming(log, {("job", 0): chain(800)}, 100)
    failing = Mock(report=MaintenanceReport(elected=True), step=Mock(side_effect=error))
    thread = MaintenanceThread(lambda: failing, 1.0, ManualClock(), Mock(), trimming=trimmer)
    thread.start()
    until(lambda: log.start > 0, what="the log to be trimmed")
    thread.close()
