"""The status does not count a device that is retired, or that is silent and not expected, as a problem."""

from pathlib import Path

import pytest

from edgewater.protocol.health_reports import make_report
from edgewater_server.status.device_stats import collect_device_stats, read_presence_list
from edgewater_server.status.reader import observe_stack
from stream_jobs.presence.expectations import EXPECTATIONS_FILE, Expectations, write_expectations
from stream_jobs.presence.tracker import SHOWN_MAX, PresenceTracker
from stream_jobs.shared_status.presence_files import PresenceFiles

S = 1_000_000


class Bridge:
    """The device files of a bridge that has had one report with a problem from each of `names`."""

    def __init__(self, directory: Path, *names: str) -> None:
        self.directory, self.run_dir = directory, directory / "run"
        self._tracker = PresenceTracker(10_000)
        self._files = PresenceFiles(str(self.run_dir), "bridge", self._tracker, 0)
        for name in names:
            self.report(name, 1)

    def report(self, name: str, at_s: int, problem: str = "disk full") -> None:
        report = make_report(time_us=at_s * S, backlog_batches=1, backlog_bytes=9, rows_dropped=0, problem=problem)
        self._tracker.record_report(name, at_s * S, report)

    def status(self, at_s: int):
        self._files.write(at_s * S)
        return collect_device_stats(observe_stack(self.directory))


@pytest.mark.parametrize(
    "expectations", [Expectations(expected={"a": False}), Expectations(default=False, expected={"b": True})]
)
def test_silence_of_an_unexpected_device_is_no_problem_until_it_is_expected_again(
    tmp_path: Path, expectations: Expectations
) -> None:
    bridge = Bridge(tmp_path, "a", "b")
    write_expectations(bridge.run_dir, expectations)
    assert bridge.status(2)["with_problem"] == 2, "while it sends, its problems count"
    status = bridge.status(100)
    assert (status["known"], status["silent"], status["with_problem"]) == (2, 1, 1)
    assert [(entry["device"], entry["silent"], entry["ended"]) for entry in status["devices"]] == [
        ("b", True, False),
        ("a", False, True),
    ]
    assert all(entry["silent"] for entry in read_presence_list(observe_stack(tmp_path))["devices"])
    write_expectations(bridge.run_dir, Expectations())
    assert bridge.status(101)["silent"] == 2


def test_retired_devices_leave_the_status_also_if_they_are_too_many_to_list(tmp_path: Path) -> None:
    names = [f"old-{number}" for number in range(SHOWN_MAX + 10)]
    bridge = Bridge(tmp_path, *names, "new")
    write_expectations(bridge.run_dir, Expectations(retired_us=dict.fromkeys(names, 2 * S)))
    status = bridge.status(3)
    assert (status["known"], status["with_problem"], status["backlog_batches"]) == (1, 1, 1)
    assert bridge.status(100)["silent"] == 1


def test_retired_device_that_sends_again_is_a_problem_until_it_stops(tmp_path: Path) -> None:
    bridge = Bridge(tmp_path, "a")
    write_expectations(bridge.run_dir, Expectations(retired_us={"a": 2 * S}))
    bridge.report("a", 5, "")
    assert bridge.status(6)["known"] == 0, "the report was on its way"
    bridge.report("a", 500, "")
    status = bridge.status(501)
    assert status["with_problem"] == 1
    assert "edgewater devices set a expected=yes" in status["devices"][0]["problem"]
    assert bridge.status(600)["known"] == 0


def test_damaged_file_is_reported_and_every_device_is_expected(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    bridge = Bridge(tmp_path, "a")
    (bridge.run_dir / EXPECTATIONS_FILE).write_bytes(b"\xc1")
    assert bridge.status(100)["silent"] == 1
    assert "cannot be read" in caplog.text
