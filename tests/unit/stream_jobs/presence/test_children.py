"""When a gateway's children and metered devices count as silent, and what the bridge does with a batch of children."""

from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Any

import pytest

from edgewater.limits import CHILDREN_MAX
from edgewater.protocol import wire
from edgewater.protocol.health_reports import make_report
from edgewater.protocol.topics import batch_topic
from stream_jobs.ingest.bridge.service import BridgeService
from stream_jobs.presence.expectations import Expectations
from stream_jobs.presence.tracker import PresenceTracker
from tests.support.data.child_batches import children_message
from tests.support.fakes.bridge_harness import BridgeHarness
from tests.support.fakes.worker_fakes import epoch

S = 1_000_000
DAY_S = 86_400


def report(tracker: PresenceTracker, device: str, at_s: int, **fields: Any) -> None:
    health = make_report(time_us=at_s * S, backlog_batches=0, backlog_bytes=0, rows_dropped=0, problem="", **fields)
    tracker.record_report(device, at_s * S, health)


def poll(tracker: PresenceTracker, times_s: range, children: Sequence[str], **fields: Any) -> set[str]:
    """Let gw1 report and send a row of each child at each time. Return the devices that were ever silent."""
    silent: set[str] = set()
    for at_s in times_s:
        silent.update(list_silent(tracker, at_s))
        report(tracker, "gw1", at_s, **fields)
        tracker.record_children("gw1", at_s * S, {f"gw1~{name}": 1 for name in children})
        silent.update(list_silent(tracker, at_s))
    return silent


def list_silent(tracker: PresenceTracker, at_s: int) -> list[str]:
    fields = tracker.status_fields(at_s * S)
    silent = sorted(device["device"] for device in fields["devices"] if device.get("silent"))
    assert fields["silent"] == len(silent)
    return silent


@pytest.fixture
def tracker() -> PresenceTracker:
    tracker = PresenceTracker(5000)
    assert not poll(tracker, range(5, 200, 5), "ab")
    return tracker


def test_dead_child_is_silent_until_it_sends_again(tracker: PresenceTracker) -> None:
    assert poll(tracker, range(200, 300, 5), "a") == {"gw1~b"}
    poll(tracker, range(300, 305, 5), "ab")
    assert list_silent(tracker, 301) == []


def test_dead_gateway_is_silent_alone_and_its_childrens_timeouts_restart_when_it_returns(
    tracker: PresenceTracker,
) -> None:
    assert list_silent(tracker, 1000) == ["gw1"]
    assert poll(tracker, range(1000, 1025, 5), "") == {"gw1"}
    assert poll(tracker, range(1025, 1100, 5), "a") == {"gw1~b"}


def test_children_of_a_gateway_that_has_shut_down_are_excused(tracker: PresenceTracker) -> None:
    assert poll(tracker, range(200, 300, 5), "a") == {"gw1~b"}
    report(tracker, "gw1", 300, ended=True)
    assert list_silent(tracker, 1000) == []


def test_children_of_an_unexpected_gateway_are_excused(tracker: PresenceTracker) -> None:
    tracker.expectations = Expectations(expected={"gw1": False})
    assert not poll(tracker, range(200, 300, 5), "a")


@pytest.mark.parametrize(("retired", "known"), [("gw1", []), ("gw1~a", ["gw1", "gw1~b"])])
def test_retired_gateway_takes_its_children_out_of_the_status_and_a_child_only_itself(
    tracker: PresenceTracker, retired: str, known: list[str]
) -> None:
    tracker.expectations = Expectations(retired_us={retired: 200 * S})
    assert sorted(device["device"] for device in tracker.status_fields(201 * S)["devices"]) == known


def test_restarted_bridge_still_tells_a_dead_child_from_a_dead_gateway(tracker: PresenceTracker) -> None:
    for children, silent in (("a", ["gw1~b"]), ("", ["gw1"])):
        restarted = PresenceTracker(5000)
        restarted.load_previous(tracker.status_fields(200 * S), 210 * S)
        if children:
            poll(restarted, range(210, 300, 5), children)
        assert list_silent(restarted, 300) == silent


def test_metered_gateway_and_its_children_are_silent_only_after_four_of_its_intervals() -> None:
    tracker = PresenceTracker(10)
    assert not poll(tracker, range(600, 6001, 600), "ab", interval_s=600)
    assert not poll(tracker, range(6600, 7801, 600), "a", interval_s=600)
    assert poll(tracker, range(8400, 12001, 600), "a", interval_s=600) == {"gw1~b"}
    assert list_silent(tracker, 12000 + 2399) == ["gw1~b"]
    assert list_silent(tracker, 12000 + 2401) == ["gw1"]


@pytest.mark.parametrize("interval_s", [3600, 3 * DAY_S])
def test_sleeping_device_that_woke_once_becomes_silent_also_after_a_restart_of_the_bridge(interval_s: int) -> None:
    before = PresenceTracker(10)
    report(before, "logger", 1, interval_s=interval_s)
    tracker = PresenceTracker(10)
    tracker.load_previous(before.status_fields(2 * S), 3 * S)
    assert list_silent(tracker, 4 * interval_s) == []
    assert list_silent(tracker, 4 * interval_s + 10) == ["logger"]


@pytest.fixture
def bridge() -> Iterator[BridgeService]:
    with closing(BridgeHarness(1, bridges=1, devices=1)) as harness:
        harness.turn(0)
        harness.turn(0)
        assert harness.bridges[0] is not None
        yield harness.bridges[0]


def get_alerts(bridge: BridgeService) -> str:
    return str(bridge._counters.alerts.get_status_fields())


def test_bridge_counts_rows_for_the_children_and_once(bridge: BridgeService) -> None:
    for _ in range(2):
        bridge.receive([(batch_topic("gw1"), children_message("gw1", 1, ["a", "b", "a"]))])
    rows = {device["device"]: device["rows"] for device in bridge._devices.status_fields()["devices"]}
    assert rows == {"gw1": 0, "gw1~a": 2, "gw1~b": 1}


@pytest.mark.parametrize(
    ("message", "known", "reason"),
    [
        (children_message("gw1", 1, [f"m{number}" for number in range(CHILDREN_MAX + 1)]), CHILDREN_MAX + 1, "1,000"),
        (children_message("gw1", 1, ["a", "gw2~b"]), 2, "names are invalid"),
        (
            wire.encode_batch(b"noise", device="gw1", epoch=epoch(), seq=1, rows=1, stream="s", children=True),
            1,
            "cannot be read",
        ),
    ],
    ids=["too many", "bad name", "bad body"],
)
def test_bridge_appends_a_batch_whose_children_it_cannot_track_and_warns(
    bridge: BridgeService, message: bytes, known: int, reason: str
) -> None:
    bridge.receive([(batch_topic("gw1"), message)])
    assert (bridge._counters.appended, len(bridge._devices)) == (1, known)
    assert "some children of device gw1 are not watched" in get_alerts(bridge)
    assert reason in get_alerts(bridge)


def test_bridge_refuses_children_under_the_header_of_another_gateway(bridge: BridgeService) -> None:
    bridge.receive([(batch_topic("gw1"), children_message("gw2", 1, ["a"]))])
    assert (bridge._counters.appended, bridge._counters.crossed, len(bridge._devices)) == (0, 1, 0)
