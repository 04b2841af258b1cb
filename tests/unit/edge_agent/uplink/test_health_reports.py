"""Batches take the place of unchanged health reports, without making a device look silent."""

import itertools
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.spool.spool import SpoolSettings
from edge_agent.uplink.mqtt_connection import MessageReceived
from edge_agent.uplink.spool_writer import SubmittedBatch
from edgewater.protocol import acknowledgements
from tests.support.data.spooled import batch
from tests.support.fakes.sender_bench import Bench
from tests.support.services.released import released_environment, released_program
from tests.support.wait import DEADLINE_S

# It prints the seconds at which a bridge counts the device as silent. The messages arrive on standard input.
LIST_SILENT_SECONDS = """
import json, sys
from edgewater.protocol.health_reports import make_report
from stream_jobs.presence.tracker import PresenceTracker

messages = json.load(sys.stdin)
tracker = PresenceTracker(10)
silent = []
for second in range(messages[-1][0] + 60):
    now_us = (1_800_000_000 + second) * 1_000_000
    for kind in (kind for at_s, kind in messages if at_s == second):
        if kind == "batch":
            tracker.record_batch("pi", now_us, 1, second)
        else:
            report = make_report(time_us=now_us, backlog_batches=0, backlog_bytes=0, rows_dropped=0, problem="")
            tracker.record_report("pi", now_us, report)
    if tracker.status_fields(now_us)["silent"]:
        silent.append(second)
print(json.dumps(silent))
"""


class Device:
    """A connected sender whose batches are acknowledged at once. `messages` has the second and kind of each."""

    def __init__(self, directory: Path, send_interval_s: float = 0.0) -> None:
        self.bench = Bench(directory, SpoolSettings(compress=False), send_interval_s=send_interval_s)
        self.connection = self.bench.complete_handshake()
        self.messages = [(0, "report")]
        self._second = 0

    def run(self, seconds: int, batch_every_s: int = 0) -> list[int]:
        """Let time pass, and return the seconds since the start at which reports were sent."""
        bench = self.bench
        first = len(self.messages)
        for _ in range(seconds):
            self._second += 1
            reports = len(bench.reports)
            if batch_every_s and self._second % batch_every_s == 3 % batch_every_s:
                bench.sender.run_once([SubmittedBatch(0, batch())])
                self.messages.append((self._second, "batch"))
            bench.acknowledge(
                self.connection, *((session.epoch, session.last_seq) for session in bench.spool.list_sessions())
            )
            self.messages += [(self._second, "report")] * (len(bench.reports) - reports)
        return [second for second, kind in self.messages[first:] if kind == "report"]


@pytest.fixture
def device(tmp_path: Path) -> Iterator[Device]:
    connected = Device(tmp_path)
    yield connected
    connected.bench.spool.close()


def test_unchanged_report_comes_once_a_minute_while_batches_go_out(device: Device) -> None:
    assert device.run(135, batch_every_s=10) == [10, 70, 130]


@pytest.mark.parametrize("batch_every_s", [0, 11, 19, 31])
def test_report_fills_every_gap_between_batches(device: Device, batch_every_s: int) -> None:
    device.run(130, batch_every_s)
    seconds = [second for second, _ in device.messages]
    assert max(later - earlier for earlier, later in itertools.pairwise([*seconds, 130])) <= 12


def test_problem_is_repeated_every_ten_seconds_and_its_end_is_sent_again(device: Device) -> None:
    device.run(25, batch_every_s=10)
    device.bench.sender.health_reporter.other_problem = "no sensor"
    assert device.run(35, batch_every_s=10) == [26, 35, 45, 55]
    device.bench.sender.health_reporter.other_problem = ""
    assert device.run(40, batch_every_s=10) == [61, 70]


@pytest.mark.parametrize("event", ["new bridge", "clock step"])
def test_reports_are_not_skipped_after(device: Device, event: str) -> None:
    device.run(25, batch_every_s=10)
    if event == "clock step":
        device.bench.clock.jump(300)
    else:
        invitation = acknowledgements.make_acknowledgement(acknowledgements.INVITATION, (), 0)
        device.bench.sender.run_once([MessageReceived(device.connection, acknowledgements.encode(invitation))])
    assert device.run(20, batch_every_s=10) == [30, 40]


def test_no_report_is_skipped_with_a_send_interval(tmp_path: Path) -> None:
    device = Device(tmp_path, send_interval_s=20)
    assert device.run(100, batch_every_s=20) == [20, 40, 60, 80, 100]
    device.bench.spool.close()


@pytest.mark.parametrize("release", ["", pytest.param("ce631682", marks=pytest.mark.extended)])
def test_bridge_finds_the_device_silent_only_after_it_has_stopped(device: Device, release: str) -> None:
    for batch_every_s in (1, 10, 0, 19, 10):
        device.run(70, batch_every_s)
    result = subprocess.run(
        [sys.executable, "-P", "-c", LIST_SILENT_SECONDS],
        input=json.dumps(device.messages).encode(),
        env=os.environ | (released_environment(released_program(release)) if release else {}),
        capture_output=True,
        check=True,
        timeout=DEADLINE_S,
    )
    first_silent_s = json.loads(result.stdout)[0]
    assert 40 <= first_silent_s - device.messages[-1][0] <= 45
