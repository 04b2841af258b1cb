"""Sharing and pacing of dashboard refreshes, with a clock that only computations and tests advance."""

import asyncio
from threading import Event
from typing import Any

import pytest

from edgewater.errors import RejectError, RetryError
from edgewater_server.console.dashboards import pacing
from edgewater_server.console.dashboards.document import ChartPanel
from edgewater_server.console.dashboards.groups import answer_in_groups
from edgewater_server.console.dashboards.pacing import RefreshPacer
from tests.support.wait import DEADLINE_S, until


@pytest.fixture(autouse=True)
def few_slots(monkeypatch):
    monkeypatch.setattr(pacing, "RUNNING_MAX", 2)
    monkeypatch.setattr(pacing, "RUNNING_PER_DASHBOARD_MAX", 1)


class Displays:
    """Requests answers whose computation takes `cost_s`, or lasts until `release` is set."""

    def __init__(self) -> None:
        self.now_s = self.busy_s = 0.0
        self.started: list[str] = []
        self.release = Event()
        self.pacer = RefreshPacer(lambda: self.now_s)

    def request(self, dashboard: str, key: str, cost_s: float | None = None) -> asyncio.Task[dict[str, Any]]:
        def compute() -> dict[str, Any]:
            self.started.append(key)
            assert cost_s is not None or self.release.wait(DEADLINE_S)
            self.now_s += cost_s or 0
            self.busy_s += cost_s or 0
            return {"key": key}

        return asyncio.create_task(self.pacer.get_answer(dashboard, key, compute))

    async def wait_for_starts(self, count: int) -> None:
        await asyncio.to_thread(until, lambda: len(self.started) >= count, what=f"{count} computations")


def test_equal_requests_share_one_answer_until_the_pause_has_passed() -> None:
    async def run() -> None:
        displays = Displays()
        answers = await asyncio.gather(*(displays.request("a", "day", 1.0) for _ in range(100)))
        assert answers == [{"key": "day", "refresh_s": 4.0}] * 100
        displays.now_s += 3.9
        await displays.request("a", "day", 1.0)
        assert displays.started == ["day"]
        displays.now_s += 0.2
        assert (await displays.request("a", "day", 0.01))["refresh_s"] == pacing.PAUSE_MIN_S
        assert displays.started == ["day", "day"]

    asyncio.run(run())


def test_many_displays_that_ignore_the_pause_take_only_their_share_of_the_time() -> None:
    async def run() -> None:
        displays = Displays()
        while displays.now_s < 600:
            for number in range(10):
                await displays.request(str(number), str(number), 1.0 if number else 0.1)
            displays.now_s += 1
        assert 0.15 < displays.busy_s / displays.now_s < 0.3
        assert displays.started.count("0") > 3 * displays.started.count("1")

    asyncio.run(run())


def test_slow_dashboard_holds_one_slot_and_requests_beyond_the_limits_are_refused(monkeypatch) -> None:
    monkeypatch.setattr(pacing, "PENDING_MAX", 4)

    async def run() -> None:
        displays = Displays()
        slow = [displays.request("slow", key) for key in ("day", "week")]
        await displays.request("quick", "quick", 0.0)
        slow += [displays.request(name, name) for name in ("second", "third")]
        await displays.wait_for_starts(3)
        with pytest.raises(RetryError, match="busy with other panels"):
            await displays.request("fourth", "fourth", 0.0)
        assert sorted(displays.started) == ["day", "quick", "second"]
        displays.release.set()
        assert [answer["key"] for answer in await asyncio.gather(*slow)] == ["day", "week", "second", "third"]

    asyncio.run(run())


def test_request_that_waits_too_long_is_refused_and_leaves_no_slot_taken(monkeypatch) -> None:
    async def run() -> None:
        displays = Displays()
        running = [displays.request(name, name) for name in "ab"]
        await displays.wait_for_starts(2)
        with monkeypatch.context() as patch, pytest.raises(RetryError, match="busy"):  # noqa: PT012 - one step
            patch.setattr(pacing, "WAIT_MAX_S", 0.0)
            await displays.request("c", "c", 0.0)
        displays.release.set()
        await asyncio.gather(*running)
        displays.now_s += pacing.PAUSE_MIN_S
        assert (await displays.request("c", "c", 0.0))["key"] == "c"

    asyncio.run(run())


def test_failure_is_shared_and_paced_like_an_answer() -> None:
    async def run() -> None:
        displays = Displays()

        def fail() -> dict[str, Any]:
            displays.now_s += 5
            raise RejectError("no such file")

        with pytest.raises(RejectError, match="no such file"):
            await displays.pacer.get_answer("a", "day", fail)
        displays.now_s += 19
        with pytest.raises(RejectError, match="no such file"):
            await displays.request("a", "day", 0.0)
        displays.now_s += 1
        assert (await displays.request("a", "day", 0.0))["key"] == "day"

    asyncio.run(run())


@pytest.mark.parametrize(("lane", "temperature"), [("current", 12), ("history", 4)])
def test_one_stalled_read_does_not_freeze_current_values(lane, temperature) -> None:
    async def run() -> None:
        displays = Displays()

        def stall() -> dict[str, Any]:
            displays.now_s += 60
            return {"temperature": 4}

        await displays.pacer.get_answer("wall", "fridges", stall, lane)
        displays.now_s += 30
        answer = await displays.pacer.get_answer("wall", "fridges", lambda: {"temperature": 12}, lane)
        assert answer["temperature"] == temperature

    asyncio.run(run())


@pytest.mark.parametrize(
    ("chart", "step", "refresh_s"),
    [
        pytest.param({"lines": []}, 300, 2, id="empty"),
        pytest.param({"lines": [{"count": [5]}]}, 300, 2, id="first readings"),
        pytest.param({"lines": [{"count": [20, 20]}, {"count": [10]}]}, 300, 10, id="filling"),
        pytest.param({"lines": [{"count": [999]}]}, 300, 30, id="a day"),
        pytest.param({"lines": [{"count": [999]}]}, 10, 5, id="an hour"),
        pytest.param({"lines": [{"count": [999]}], "states": [{}]}, 300, 2, id="with a current state"),
    ],
)
def test_chart_is_paced_by_its_buckets_once_it_has_many_readings(chart, step, refresh_s) -> None:
    async def query(*_: object) -> dict[str, Any]:
        return {"from": 0, "to": 3600, "at": 3600, "step": step, "refresh_s": 2, "panels": [chart]}

    answer = asyncio.run(answer_in_groups((ChartPanel(readings=("a",)),), "all", query))
    assert answer["panels"][0]["refresh_s"] == refresh_s


def test_empty_chart_follows_the_pace_of_the_charts_that_are_computed_with_it() -> None:
    async def query(*_: object) -> dict[str, Any]:
        charts = [{"lines": []}, {"lines": [{"count": [999]}]}]
        return {"from": 0, "to": 3600, "at": 3600, "step": 300, "refresh_s": 2, "panels": charts}

    answer = asyncio.run(answer_in_groups((ChartPanel(readings=("a",)),) * 2, "all", query))
    assert [panel["refresh_s"] for panel in answer["panels"]] == [30, 30]


def test_limited_viewer_cannot_fill_a_lane_with_many_dashboards() -> None:
    async def run() -> list[Any]:
        pacer = RefreshPacer()
        flood = [pacer.get_answer(str(key), key, dict, viewer="oak") for key in range(pacing.PENDING_MAX)]
        return await asyncio.gather(*flood, pacer.get_answer("0", "other", dict, viewer="elm"), return_exceptions=True)

    *flood, other = asyncio.run(run())
    assert sum(isinstance(answer, dict) for answer in flood) == pacing.PENDING_PER_VIEWER_MAX
    assert isinstance(other, dict)
