"""The cellular logger sends changes only, and returns all its measurements on request."""

import itertools
import time
from collections.abc import Iterator
from typing import Any

import pytest

from edgewater.testing import FunctionKit
from tests.support.processes import ROOT

EXAMPLE = ROOT / "examples" / "cellular_logger.py"
DAY_S = 86_400


@pytest.fixture
def kit(monkeypatch: pytest.MonkeyPatch) -> Iterator[FunctionKit]:
    with FunctionKit(EXAMPLE) as kit:
        monkeypatch.setattr(time, "time", lambda: kit.time_us / 1e6)
        yield kit


def fetch_raw(kit: FunctionKit, after: float = 0) -> list[list[float]]:
    app: Any = kit.app
    return app.test_client().get(f"/raw?after={after}").json


def test_sent_rows_stay_within_the_deadband_of_every_measurement(kit: FunctionKit) -> None:
    kit.advance(DAY_S / 2)
    raw = fetch_raw(kit)
    sent = {row["ts"] / 1e6: row["value"] for row in kit.rows("readings")}
    assert len(raw) == 721
    assert 10 < len(sent) < len(raw) / 8
    last_sent = None
    for ts, level in raw:
        last_sent = sent.get(ts, last_sent)
        assert abs(level - last_sent) < 2
    assert fetch_raw(kit, after=raw[-3][0]) == raw[-2:]


def test_constant_level_is_sent_once_an_hour(kit: FunctionKit, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("math.sin", lambda _: 0.0)
    kit.advance(3 * 3600)
    times = [row["ts"] / 1e6 for row in kit.rows("readings")]
    assert [later - earlier for earlier, later in itertools.pairwise(times)] == [3600] * 3


def test_measurements_survive_a_restart_and_go_after_a_week(kit: FunctionKit, monkeypatch: pytest.MonkeyPatch) -> None:
    kit.advance(120)
    before = fetch_raw(kit)
    kit.restart()
    assert fetch_raw(kit) == before
    monkeypatch.setattr(time, "time", lambda: before[1][0] + 7 * DAY_S)
    kit.advance(0)
    assert fetch_raw(kit)[:-1] == before[1:]
