"""Tests of the transaction log in storage: races, lost responses, checkpoints, paused writers and leases."""

import multiprocessing
import os
import signal
import time
from pathlib import Path

import pytest

from edgewater.errors import RetryError, StopError
from edgewater.system.clock import ManualClock
from lake.stores import paths
from lake.stores.storage import DirectoryStorage
from lake.transaction_log.checkpoint import RECORDS_BETWEEN_MIN
from lake.transaction_log.lease import LeaseMonitor, get_process_identity, get_process_namespace, process_is_gone
from lake.transaction_log.log import CLOCK_AHEAD_S_MAX, TransactionLog
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import (
    RECORD_FORMAT,
    VERSION,
    Decision,
    Lease,
    Publication,
    Record,
    RecordBody,
    encode_record,
)
from tests.support.data.lake_log import AT_US, FaultyStorage, HandmadeLog, decision, lease, make_staging_id, open_log
from tests.support.wait import DEADLINE_S


def test_writer_with_a_clock_far_ahead_appends_nothing(tmp_path: Path) -> None:
    """The log's clock could never move back."""
    asked: list[float] = []

    class Served(DirectoryStorage):
        """A file server with a clock of its own."""

        def clock_ahead_s(self) -> float:
            asked.append(ahead_s)
            return ahead_s

    ahead_s = 0.0
    log = open_log(tmp_path, Served(tmp_path))
    assert isinstance(log._clock, ManualClock)
    assert _decide(log, "a") == 1
    log._clock.advance(CLOCK_AHEAD_S_MAX)
    assert _decide(log, "b") == 2
    assert asked == [0.0]
    ahead_s = 365 * 86_400.0
    log._clock.advance(ahead_s)
    with pytest.raises(RetryError, match=r"this machine says .*Z, that of the lake's storage .*Z; set this machine"):
        _decide(log, "c")
    assert log.refresh().clock_us == AT_US + CLOCK_AHEAD_S_MAX * 1e6
    ahead_s = 0.0
    assert _decide(log, "c") == 3


def test_directory_clock_is_measured_without_leaving_a_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    storage, now_s = DirectoryStorage(tmp_path), time.time
    storage.make_folders()
    for ahead_s in (0, 3600):
        monkeypatch.setattr(time, "time", lambda ahead_s=ahead_s: now_s() + ahead_s)
        assert abs(storage.clock_ahead_s() - ahead_s) < 10
    assert storage.list(paths.STAGING) == []


def _decide(log: TransactionLog, name: str, origin: int | None = None) -> int | None:
    """Commit the staging id `name`. Return its number, or None if it is rejected or was committed before."""
    wanted = decision(name, origin=origin, adds=(name,), base=log.refresh().number)

    def body(log_state: LogState) -> RecordBody | None:
        return None if log_state.why_aborted(wanted, log_state.number + 1) else wanted

    added = log.add(body, "test")
    return added[0] if added and added[1] is None else None


def test_appended_record_is_seen_by_other_handles(tmp_path: Path) -> None:
    one, two = open_log(tmp_path), open_log(tmp_path)
    assert _decide(one, "a", 0) == 1
    assert _decide(two, "b", 1) == 2
    assert vars(one.refresh()) == vars(two.refresh())


def test_writer_that_loses_a_number_retries_with_the_next(tmp_path: Path) -> None:
    storage = FaultyStorage(tmp_path)
    one, two = open_log(tmp_path, storage), open_log(tmp_path)

    def other_first(path: str) -> None:
        storage.before = lambda path: None
        assert _decide(two, "b", 0) == 1

    storage.before = other_first
    seen: list[int] = []

    def body(log_state: LogState) -> RecordBody | None:
        seen.append(log_state.number)
        return decision("a", adds=("a",))

    assert one.add(body, "test") == (2, None)
    assert seen == [0, 1]


def test_writer_that_loses_a_race_for_a_position_is_fenced(tmp_path: Path) -> None:
    storage = FaultyStorage(tmp_path)
    one, two = open_log(tmp_path, storage), open_log(tmp_path)

    def other_first(path: str) -> None:
        storage.before = lambda path: None
        assert _decide(two, "b", 0) == 1

    storage.before = other_first
    assert _decide(one, "a", 0) is None
    assert one.refresh().chains["j", 0].staging == two.refresh().chains["j", 0].staging
    assert one.state.number == 1


def _contend(root: Path, name: str, count: int, gate: multiprocessing.synchronize.Barrier) -> None:
    log = open_log(root)
    gate.wait(DEADLINE_S)
    for index in range(count):
        assert _decide(log, f"{name}{index}") is not None


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")  # pyarrow has idle threads.
def test_competing_processes_get_distinct_numbers_without_gaps(tmp_path: Path) -> None:
    open_log(tmp_path)
    context = multiprocessing.get_context("fork")
    gate = context.Barrier(4)
    processes = [context.Process(target=_contend, args=(tmp_path, f"p{i}-", 25, gate)) for i in range(4)]
    for process in processes:
        process.start()
    for process in processes:
        process.join(DEADLINE_S)
        assert process.exitcode == 0
    log_state = open_log(tmp_path).refresh()
    assert log_state.number == 100
    assert len(log_state.decided) == 100


def test_own_record_is_recognised_by_its_id_after_a_lost_response(tmp_path: Path) -> None:
    storage = FaultyStorage(tmp_path)
    log = open_log(tmp_path, storage)
    original = storage.create

    def exists(path: str, content: bytes, point: str) -> bool:
        original(path, content, point)
        return False

    storage.create = exists  # type: ignore[method-assign]
    assert log.add(lambda log_state: decision("a", adds=("a",)), "test") == (1, None)
    assert log.refresh().number == 1


def test_record_written_despite_an_error_is_found_on_retry(tmp_path: Path) -> None:
    storage = FaultyStorage(tmp_path)
    log = open_log(tmp_path, storage)
    wanted = decision("a", adds=("a",))
    storage.lose_the_next_answer()
    with pytest.raises(RetryError):
        log.add(lambda log_state: wanted, "test")
    assert log.add(lambda log_state: None if wanted.staging in log_state.decided else wanted, "test") is None
    assert log.state.decided == {wanted.staging: 1}


def _fill(log: TransactionLog, through: int) -> None:
    """Commit and publish until the log's number is at least `through`."""
    log.refresh()
    if log.state.lease is None:
        log.add(lambda log_state: lease(0), "test")
    while log.state.number < through:
        added = log.add(lambda log_state: decision(f"{log_state.number}", base=log_state.number), "test")
        assert added is not None
        assert added[1] is None
        log.add(lambda log_state: Publication(1, log_state.number, {"t": log_state.number}), "test")


def test_checkpoints_bound_the_number_of_stored_records(tmp_path: Path) -> None:
    log = open_log(tmp_path)
    _fill(log, 10)
    for target in range(20, 1000, 10):
        _fill(log, target)
        log.checkpoint_if_due()
    kept = paths.parse_record_numbers(os.listdir(tmp_path / paths.TRANSACTIONS))
    checkpoints = paths.parse_record_numbers(os.listdir(tmp_path / paths.CHECKPOINTS))
    assert len(checkpoints) == 2
    assert kept[0] == checkpoints[0] + 1
    assert len(kept) < 3 * RECORDS_BETWEEN_MIN
    assert vars(open_log(tmp_path).refresh()) == vars(log.state)


def test_reader_overtaken_by_cleanup_reloads_from_the_checkpoint(tmp_path: Path) -> None:
    writer, reader = open_log(tmp_path), open_log(tmp_path)
    _fill(writer, 5)
    reader.refresh()
    for target in (150, 300):
        _fill(writer, target)
        assert writer.checkpoint_if_due()
    assert not (tmp_path / paths.transaction_path(6)).exists()
    assert vars(reader.refresh()) == vars(writer.state)


def test_up_to_date_reader_does_not_load_a_new_checkpoint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    writer, reader = open_log(tmp_path), open_log(tmp_path)
    _fill(writer, 150)
    assert writer.checkpoint_if_due()
    reader.refresh()
    loaded: list[int] = []
    monkeypatch.setattr(reader, "_load", loaded.append)
    for target in (300, 450):
        _fill(writer, target)
        assert writer.checkpoint_if_due()
        assert vars(reader.refresh()) == vars(writer.state)
        _fill(writer, target + 10)
        reader.refresh()
    assert loaded == []


def test_record_written_into_the_cleaned_range_is_appended_again(tmp_path: Path) -> None:
    storage = FaultyStorage(tmp_path)
    sleeper, writer = open_log(tmp_path, storage), open_log(tmp_path)
    _fill(writer, 5)

    def sleep(path: str) -> None:
        storage.before = lambda path: None
        for target in (150, 300):
            _fill(writer, target)
            assert writer.checkpoint_if_due()

    storage.before = sleep
    number = _decide(sleeper, "late")
    assert number is not None
    assert number > 300
    assert vars(writer.refresh()) == vars(sleeper.state)
    stray = paths.parse_record_numbers(os.listdir(tmp_path / paths.TRANSACTIONS))[0]
    assert stray < 10


def test_slow_reader_ignores_a_stray_record_in_the_cleaned_range(tmp_path: Path) -> None:
    storage = FaultyStorage(tmp_path)
    writer = open_log(tmp_path, storage)
    _fill(writer, 120)
    assert writer.checkpoint_if_due()
    first = writer.state.number
    reader = open_log(tmp_path)
    reader.state = LogState(reader.state.parameters)  # reads from 1, as one that began before the checkpoint
    _fill(writer, 240)
    assert writer.checkpoint_if_due()
    assert not (tmp_path / paths.transaction_path(first)).exists()
    slow = open_log(tmp_path)
    handmade = HandmadeLog()
    while handmade.state.number < first - 1:
        handmade.apply_record(decision(f"x{handmade.state.number}", base=handmade.state.number))
    slow.state = handmade.state
    stray = Record(RECORD_FORMAT, VERSION, first, "f" * 32, AT_US, "zombie", decision("stray", base=first - 1))
    storage.create(paths.transaction_path(first), encode_record(stray), "test")
    assert vars(slow.refresh()) == vars(writer.state)
    assert make_staging_id("stray", first - 1) not in slow.state.decided


def test_retry_after_a_lost_response_and_cleanup_does_not_commit_twice(tmp_path: Path) -> None:
    storage = FaultyStorage(tmp_path)
    unlucky, writer = open_log(tmp_path, storage), open_log(tmp_path)
    _fill(writer, 5)
    wanted = decision("a", adds=("a",), base=5)
    storage.lose_the_next_answer()
    with pytest.raises(RetryError):
        unlucky.add(lambda log_state: wanted, "test")
    for target in (150, 300):
        _fill(writer, target)
        assert writer.checkpoint_if_due()
    assert unlucky.add(lambda log_state: None if wanted.staging in log_state.decided else wanted, "test") is None
    assert unlucky.state.decided[wanted.staging] == 6


def test_damaged_record_stops_the_reader(tmp_path: Path) -> None:
    log = open_log(tmp_path)
    _fill(log, 3)
    (tmp_path / paths.transaction_path(2)).write_bytes(b"{}")
    with pytest.raises(StopError, match="transaction 2 is damaged"):
        open_log(tmp_path).refresh()


def test_records_lists_the_reason_for_each_rejected_record(tmp_path: Path) -> None:
    log = open_log(tmp_path)
    _decide(log, "a", 0)
    log.add(lambda log_state: Decision(make_staging_id("b"), {}, decision("b", origin=0).links), "test")
    assert [(record.number, reason) for record, reason in log.records()] == [(1, None), (2, "chain")]


def _watched(duration_ms: int = 10_000, place: str = "", process: str = "") -> HandmadeLog:
    handmade = HandmadeLog()
    handmade.apply_record(Lease(0, "holder", duration_ms, place, process))
    return handmade


def test_lease_expires_by_the_observers_monotonic_clock() -> None:
    clock = ManualClock(AT_US)
    watch, handmade = LeaseMonitor(clock), _watched()
    assert LeaseMonitor(clock).is_free(None)
    assert not watch.is_free(handmade.state.lease)
    clock.advance(9)
    assert not watch.is_free(handmade.state.lease)
    handmade.apply_record(decision("a", adds=("x",)))
    assert handmade.publish(2) is None
    assert not watch.is_free(handmade.state.lease)
    clock.advance(9)
    assert not watch.is_free(handmade.state.lease)
    clock.advance(2)
    assert watch.is_free(handmade.state.lease)


def test_long_expired_lease_is_free_on_the_first_check_only() -> None:
    clock = ManualClock(AT_US + 20_000_000)
    assert LeaseMonitor(clock).is_free(_watched().state.lease)
    clock = ManualClock(AT_US)
    watch, handmade = LeaseMonitor(clock), _watched()
    assert not watch.is_free(handmade.state.lease)
    clock.jump(1000)
    assert not watch.is_free(handmade.state.lease)


def test_released_lease_is_free() -> None:
    assert LeaseMonitor(ManualClock(AT_US)).is_free(_watched(duration_ms=0).state.lease)


def test_lease_of_a_dead_holder_stays_free_between_two_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lake.transaction_log.lease.process_is_gone", lambda place, process: process == "1 1")
    handmade, watch = _watched(process="1 1"), LeaseMonitor(ManualClock(AT_US))
    assert [watch.is_free(handmade.state.lease) for _ in range(2)] == [True, True]
    handmade.apply_record(Lease(1, "next", 10_000, "", "2 2"))
    assert [watch.is_free(handmade.state.lease) for _ in range(2)] == [False, False]


def test_holder_liveness_check_is_rate_limited_per_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    looks: list[str] = []
    monkeypatch.setattr(
        "lake.transaction_log.lease.process_is_gone", lambda place, process: bool(looks.append(process))
    )
    clock, handmade = ManualClock(AT_US), _watched(process="1 1")
    watch = LeaseMonitor(clock)
    for _ in range(10):
        assert not watch.is_free(handmade.state.lease)
    assert looks == ["1 1"]
    clock.advance(0.1)
    assert not watch.is_free(handmade.state.lease)
    handmade.apply_record(Lease(1, "next", 10_000, "", "2 2"))
    assert not watch.is_free(handmade.state.lease)
    assert looks == ["1 1", "1 1", "2 2"]


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")  # pyarrow has idle threads.
def test_killed_holder_is_detected_only_in_the_same_namespace() -> None:
    assert not process_is_gone(get_process_namespace(), get_process_identity())
    assert not process_is_gone("elsewhere", "1 1")
    child = os.fork()
    if child == 0:
        signal.pause()
    stat = Path(f"/proc/{child}/stat").read_text().rpartition(")")[2].split()
    process = f"{child} {stat[19]}"
    assert not process_is_gone(get_process_namespace(), process)
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)
    assert process_is_gone(get_process_namespace(), process)
    assert LeaseMonitor(ManualClock(AT_US)).is_free(
        _watched(place=get_process_namespace(), process=process).state.lease
    )


def test_record_written_at_the_last_cleaned_number_is_appended_again(tmp_path: Path) -> None:
    storage = FaultyStorage(tmp_path)
    sleeper, writer = open_log(tmp_path, storage), open_log(tmp_path)
    _fill(writer, 150)
    last = writer.state.number

    def sleep(path: str) -> None:
        storage.before = lambda path: None
        assert writer.add(lambda log_state: decision("x", base=log_state.number), "test") == (last + 1, None)
        assert writer.checkpoint_if_due()
        _fill(writer, 320)
        assert writer.checkpoint_if_due()

    storage.before = sleep
    number = _decide(sleeper, "late")
    assert number is not None
    assert number > 320
    assert vars(writer.refresh()) == vars(sleeper.state)
