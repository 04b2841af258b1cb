"""Test the publisher with a fake topic. Its thread runs one round at a time, while the test waits."""

import json
import logging
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from edgewater.errors import RetryError, StopError
from edgewater.status.ingest import BridgeStatus, DevicesStatus
from edgewater.status.services import GatewayStatus
from edgewater.status.status_file import StatusFile, read_status, set_status_sink
from edgewater.system.clock import ManualClock
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.warnings import collect_warnings
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOST_NAME_FILE
from stream_jobs.kafka.connection import KafkaConnection
from stream_jobs.shared_status import publisher as publisher_module
from stream_jobs.shared_status import records
from stream_jobs.shared_status.publisher import DeviceList, StatusPublisher
from tests.support.data.statuses import parse_statuses
from tests.support.wait import DEADLINE_S


class SteppedEvent(threading.Event):
    """Replaces the event on which the publisher pauses. A pause lasts until `resume` is released or it is set."""

    def __init__(self) -> None:
        super().__init__()
        self.paused = threading.Semaphore(0)
        self.resume = threading.Semaphore(0)

    def wait(self, timeout: float | None = None) -> bool:
        self.paused.release()
        if not self.is_set():
            self.resume.acquire()
        return self.is_set()

    def set(self) -> None:
        super().set()
        self.resume.release()


class FakeWriter:
    """Raises `error` if there is one, and blocks while `is_open` is not set. The log's clock is `ahead_s` ahead."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.records: list[tuple[int, records.StatusRecord]] = []
        self.error: Exception | None = None
        self.failures = 0
        self.ahead_s = 0.0
        self.is_open = threading.Event()
        self.is_open.set()
        self.publisher = StatusPublisher(KafkaConnection(), lambda: self, self.clock)
        self._pause = self.publisher._closing = SteppedEvent()

    def finish_round(self) -> None:
        """Wait until the publisher has published or failed. Its first round begins with the first status."""
        assert self._pause.paused.acquire(timeout=DEADLINE_S)

    def run_rounds(self, count: int) -> None:
        for _ in range(count):
            self._pause.resume.release()
            self.finish_round()

    def append(self, values: Sequence[tuple[int, bytes]]) -> float:
        self.is_open.wait()
        if (error := self.error) is not None:
            self.failures += 1
            raise error
        self.records += [(partition, records.decode_record(value)) for partition, value in values]
        return self.clock.time_us() / 1e6 + self.ahead_s

    def close(self) -> None:
        pass

    def select(self, kind: str, partition: int = records.LIVE) -> list[records.StatusRecord]:
        return [record for number, record in self.records if (number, record.kind) == (partition, kind)]


@pytest.fixture
def topic(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeWriter]:
    monkeypatch.setattr(publisher_module, "_CLOSE_TIMEOUT_S", DEADLINE_S)
    topic = FakeWriter()
    set_status_sink(topic.publisher)
    yield topic
    set_status_sink(None)
    topic.is_open.set()
    topic.publisher.close(has_stopped=False)
    topic.publisher._thread.join(DEADLINE_S)  # close() leaves a disconnected thread, which would log in the next test.


def test_status_without_a_run_directory_is_repeated_with_the_offset_of_the_logs_clock(topic: FakeWriter) -> None:
    topic.ahead_s = 3600
    StatusFile(None, "bridge").write(BridgeStatus(durable_rows=3))
    StatusFile(None, "bridge-devices", is_service=False).write(DevicesStatus(known=1))
    topic.finish_round()
    topic.run_rounds(2)

    assert len(topic.select(records.STATUS)) == 3
    assert {(record.name, record.clock_offset_s) for record in topic.select(records.STATUS)} == {("bridge", 3600)}
    assert [
        records.decode_status(item.body)["durable_rows"] for item in topic.select(records.STATUS, records.ROSTER)
    ] == [3]


def test_bridge_of_a_further_host_adds_the_hosts_name_and_relays_up_and_its_agent(
    topic: FakeWriter, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(DIRECTORY_VARIABLE, str(tmp_path))
    (tmp_path / HOST_NAME_FILE).parent.mkdir()
    (tmp_path / HOST_NAME_FILE).write_text("b\n")
    status = StatusFile(tmp_path / "run", "bridge")
    services = [{"name": name, "pid": 5, "restarts": 0} for name in ("bridge", "agent-pi", "agent-ended")]
    files = {"up": {"kind": "up", "services": services}, "agent-pi": {"kind": "agent", "pid": 5}}
    for name, fields in (files | {"agent-ended": {"kind": "agent", "pid": 4}}).items():
        (tmp_path / "run" / f"{name}.json").write_text(json.dumps(fields))
    status.write(BridgeStatus())
    topic.finish_round()

    published = topic.select(records.STATUS)
    assert [record.name for record in published] == ["bridge.b", "up.b", "agent-pi.b"]
    assert {(record.cluster_host, bool(record.release)) for record in published} == {("b", True)}
    assert read_status(tmp_path / "run", "bridge") is not None


@pytest.mark.parametrize(("has_stopped", "state"), [(True, "stopped"), (False, "running")])
def test_last_status_reaches_the_roster(topic: FakeWriter, has_stopped: bool, state: str) -> None:
    StatusFile(None, "gateway").write(GatewayStatus(state="running"))
    topic.finish_round()
    topic.publisher.close(has_stopped=has_stopped)
    states = [records.decode_status(record.body)["state"] for record in topic.select(records.STATUS, records.ROSTER)]
    assert states == ["running", state]


def test_log_that_does_not_answer_blocks_neither_writes_nor_the_stop(topic: FakeWriter, tmp_path: Path) -> None:
    topic.is_open.clear()
    status = StatusFile(tmp_path, "bridge")
    for rows in range(3):
        status.write(BridgeStatus(durable_rows=rows))
    topic.publisher.close(has_stopped=True)
    assert (read_status(tmp_path, "bridge") or {})["durable_rows"] == 2
    assert not topic.records


def test_refusal_is_logged_once_and_is_a_warning_in_the_status_until_it_ends(
    topic: FakeWriter, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def list_warnings() -> list[str]:
        status.write(BridgeStatus())
        files = {"bridge": read_status(tmp_path, "bridge") or {}}
        return [
            entry.text
            for entry in collect_warnings(StackObservation("", 0, parse_statuses(files), {"bridge": True}, {}, {}))
        ]

    topic.error = StopError("not authorized")
    status = StatusFile(tmp_path, "bridge")
    status.write(BridgeStatus())
    topic.finish_round()
    topic.run_rounds(3)
    assert topic.failures == 4
    assert list_warnings() == ["other machines cannot see the status of bridge: not authorized"]
    assert [record.levelno for record in caplog.records] == [logging.WARNING]

    topic.error = None
    topic.run_rounds(1)
    assert not list_warnings()


def test_unavailable_log_is_reported_only_if_it_lasts(topic: FakeWriter) -> None:
    topic.error = RetryError("connection refused")
    StatusFile(None, "bridge").write(BridgeStatus())
    topic.finish_round()
    topic.run_rounds(3)
    assert topic.failures == 4
    assert not topic.publisher.problem

    topic.clock.advance(20)
    topic.run_rounds(1)
    assert topic.publisher.problem == "connection refused"


def test_failure_makes_the_next_device_list_a_complete_one(topic: FakeWriter) -> None:
    publisher = topic.publisher
    StatusFile(None, "bridge").write(BridgeStatus())
    topic.finish_round()
    assert publisher.accepts_devices

    publisher.put_devices(DeviceList([], 0.0, is_complete=True))
    topic.run_rounds(1)
    assert len(topic.select(records.DEVICES)) == 1
    assert not publisher.needs_complete_list

    topic.error = RetryError("timeout")
    topic.run_rounds(1)
    assert not publisher.accepts_devices

    topic.error = None
    topic.run_rounds(1)
    assert publisher.accepts_devices
    assert publisher.needs_complete_list
