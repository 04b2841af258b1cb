"""Test a bridge that starts far behind the end of the log."""

from collections.abc import Iterator

import pytest

from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from edgewater.status.health import ProcessHealth
from stream_jobs.checkpoints.restore import read_checkpoints
from stream_jobs.ingest.bridge.log_writer import BridgeLogWriter
from tests.support.fakes.bridge_harness import BridgeHarness
from tests.support.fakes.fake_log import FakeLogClient

RECORDS = 300


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Iterator[BridgeHarness]:
    """Two bridges that have not read yet, and a log without checkpoints whose batches must not be written twice."""
    monkeypatch.setattr("stream_jobs.ingest.bridge.catch_up.SLICE_RECORDS", 10)
    harness = BridgeHarness(1, bridges=2, devices=1)
    device = harness.devices[0]
    device.accepted = RECORDS + 3
    for seq in range(1, RECORDS + 1):
        harness.log.append(LOG_BATCHES, 0, None, device.message(seq))
    harness.turn(0)
    harness.turn(1)
    yield harness
    harness.close()


def run_ticks(harness: BridgeHarness, count: int, index: int = 0) -> BridgeLogWriter:
    bridge = harness.bridges[index]
    for _ in range(count):
        harness.clock.advance(0.1)
        harness.turn(index)
        harness.producers[index].complete_all()
        bridge._process_results()
    return bridge._bridge_log


def restart(harness: BridgeHarness) -> None:
    harness.kill(0)
    harness.turn(0)


def list_checkpoints(harness: BridgeHarness) -> list[int]:
    return [stored.checkpoint.offset for stored in read_checkpoints(FakeLogClient(harness.log), 0)[0]]


def check_delivery(harness: BridgeHarness) -> None:
    harness.settle()
    harness.check_end()


def test_bridge_reports_progress_and_is_ready_only_at_the_end(
    harness: BridgeHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    health = ProcessHealth()
    monkeypatch.setattr("edgewater.status.status_file.process_health", health)
    for left in range(RECORDS - 10, 0, -10):
        writer = run_ticks(harness, 1)
        harness.bridges[0]._write_status("running")
        assert health.find_readiness_problem(600) == f"catching up with the log ({left} records left)"
        assert (writer.ready, writer.get_partition_state(0)) == (False, None)

    writer = run_ticks(harness, 1)
    assert (writer.ready, writer.progress) == (True, None)
    check_delivery(harness)


def test_bridge_writes_its_status_during_a_slow_slice(harness: BridgeHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    run_ticks(harness, 1)
    reports = []
    monkeypatch.setattr(harness.bridges[0]._status, "write", lambda status: reports.append(status.progress))
    monkeypatch.setattr(FakeLogClient, "_check_reachable", lambda _client: harness.clock.advance(1))

    run_ticks(harness, 1)
    assert reports == [f"catching up with the log ({left} records left)" for left in range(289, 279, -1)]


def test_killed_bridge_keeps_its_progress_although_it_had_no_shards(harness: BridgeHarness) -> None:
    harness.bridges[0]._bridge_log.serves = lambda _shard: False
    run_ticks(harness, 15)
    assert list_checkpoints(harness) == list(range(60, 151, 10))

    restart(harness)
    harness.log.delete_before(LOG_BATCHES, 0, 59)
    assert run_ticks(harness, 1).progress == "catching up with the log (140 records left)"
    check_delivery(harness)


@pytest.mark.parametrize("is_killed", [False, True])
def test_stale_checkpoints_are_replaced_first_after_a_rewind(harness: BridgeHarness, is_killed: bool) -> None:
    run_ticks(harness, 25)
    harness.truncate(0, 100)
    if is_killed:
        restart(harness)
    else:
        run_ticks(harness, 1)
        harness.clock.advance(1)

    assert not run_ticks(harness, 1).ready
    assert list_checkpoints(harness) == [10]
    check_delivery(harness)


def test_slower_bridge_takes_the_checkpoint_of_a_faster_one(harness: BridgeHarness) -> None:
    run_ticks(harness, 2, index=1)
    run_ticks(harness, 20)
    checkpoints = list_checkpoints(harness)

    assert run_ticks(harness, 1, index=1).progress == "catching up with the log (80 records left)"
    assert list_checkpoints(harness) == checkpoints
    check_delivery(harness)


def test_bridge_catches_up_although_the_log_refuses_its_checkpoints(harness: BridgeHarness) -> None:
    for _ in range(RECORDS // 10 - 1):
        harness.turn(0)
        harness.producers[0].lose(harness.random)

    assert not harness.log.records(LOG_CHECKPOINTS)
    assert harness.bridges[0]._bridge_log.progress == "catching up with the log (10 records left)"
    check_delivery(harness)
