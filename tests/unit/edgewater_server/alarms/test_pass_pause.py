"""When the alarm service checks for work between two passes."""

import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from edgewater_server.alarms import pass_pause
from edgewater_server.alarms.pass_pause import PassPause


class Timeline:
    """Stands in for the clock, the waiter and the stop event. Waiting moves the time."""

    def __init__(self, wake_ups_s: list[float]) -> None:
        self.now_s = 0.0
        self._wake_ups_s = wake_ups_s

    def sleep(self, timeout_s: float) -> bool:
        self.now_s += max(0.0, timeout_s)
        return False

    def wait_for_wake_up(self, timeout_s: float) -> bool:
        if self._wake_ups_s and self._wake_ups_s[0] <= self.now_s + timeout_s:
            self.now_s = max(self.now_s, self._wake_ups_s.pop(0))
            return True
        return self.sleep(timeout_s)


EVERY_POLL = [0.125, 0.25, 0.375, 0.5]


@pytest.mark.parametrize(
    ("is_woken", "has_attempts", "wake_ups_s", "work_s", "checks_s", "ends_s"),
    [
        pytest.param(True, False, [], 0.5, [], 1.0, id="lost wake-up"),
        pytest.param(True, False, [0.5], 0.5, [0.5], 0.5, id="wake-up"),
        pytest.param(True, False, [0.25, 0.5], 2.0, [0.25, 0.5], 1.0, id="wake-ups without work"),
        pytest.param(True, False, [0.0], 0.0, [0.125], 0.125, id="burst"),
        pytest.param(True, True, [], 0.5, EVERY_POLL, 0.5, id="running attempt"),
        pytest.param(False, False, [], 0.5, EVERY_POLL, 0.5, id="no listener"),
    ],
)
def test_pause_checks_for_work_when_woken_and_polls_for_what_wakes_nobody(
    monkeypatch, is_woken, has_attempts, wake_ups_s, work_s, checks_s, ends_s
) -> None:
    timeline = Timeline([*wake_ups_s])
    monkeypatch.setattr(pass_pause, "time", SimpleNamespace(monotonic=lambda: timeline.now_s))
    monkeypatch.setattr(pass_pause, "POLL_S", 0.125)  # Its multiples are exact.
    checked_s = []

    def has_work() -> bool:
        checked_s.append(timeline.now_s)
        return timeline.now_s >= work_s

    stopping = Mock(threading.Event, is_set=lambda: False, wait=timeline.sleep)
    pause = PassPause(stopping, Mock(wait=timeline.wait_for_wake_up), is_woken=is_woken)
    service = Mock(has_work=has_work, has_attempts=lambda: has_attempts)
    pause.wait(service)

    assert (checked_s, timeline.now_s) == (checks_s, ends_s)
    assert service.send_hurried_rows.call_count == sum(at_s < work_s for at_s in checks_s)
