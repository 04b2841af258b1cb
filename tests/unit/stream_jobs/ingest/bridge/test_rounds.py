"""A bridge works in rounds while many devices are sending, unless that would hold anybody back."""

import contextlib
import dataclasses

import pytest

from edgewater.protocol.topics import batch_topic, hello_topic
from stream_jobs.ingest.bridge.rounds import (
    BACKLOG_BYTES,
    FLEET_DEVICES,
    FLOOD_PAUSE_S,
    FLOOD_SESSIONS,
    READ_PAUSE_S,
    RoundSchedule,
)
from tests.support.fakes.bridge_harness import BridgeHarness


def run_second(schedule: RoundSchedule, second: int, devices: int, backlog_batches: int = 0) -> list[bool]:
    """Return the decision for each tenth of a second, in each of which one more device sends `backlog_batches`."""
    decisions = []
    for tenth in range(10):
        decisions.append(schedule.update(second + tenth / 10, 0))
        for number in range(tenth, devices, 10):
            schedule.record_acknowledgement(f"pump-{number}", 1, second)
        schedule.record_acknowledgement("late", 1, (10 * second + tenth) * backlog_batches)
    return decisions


def test_rounds_last_while_a_fleet_is_sending() -> None:
    schedule = RoundSchedule()
    assert not any(run_second(schedule, 0, 10))

    run_second(schedule, 1, 100)
    assert all(run_second(schedule, 2, 100) + run_second(schedule, 3, 100))

    run_second(schedule, 4, 10)
    assert not any(run_second(schedule, 5, 10))


def test_backlog_of_one_device_suspends_rounds_until_it_is_sent() -> None:
    schedule = RoundSchedule()
    run_second(schedule, 0, 100)
    assert not any(run_second(schedule, 1, 100, backlog_batches=20)[3:])
    assert not any(run_second(schedule, 2, 100, backlog_batches=20))

    run_second(schedule, 3, 100)
    assert all(run_second(schedule, 4, 100))


def test_large_batches_suspend_rounds_at_once() -> None:
    schedule = RoundSchedule()
    run_second(schedule, 0, 100)
    assert not schedule.update(1, BACKLOG_BYTES)
    assert not any(run_second(schedule, 1, 100))


@pytest.mark.parametrize(
    ("devices", "linger_s", "broker_has_more", "lingers", "pauses"),
    [
        (FLEET_DEVICES, 0.01, False, True, [READ_PAUSE_S]),
        (FLEET_DEVICES, 0.01, True, True, []),
        (FLEET_DEVICES, 0, False, False, []),
        (FLEET_DEVICES - 1, 0.01, False, False, []),
    ],
)
def test_bridge_lingers_for_a_fleet_and_pauses_unless_the_broker_has_more(
    monkeypatch: pytest.MonkeyPatch,
    devices: int,
    linger_s: float,
    broker_has_more: bool,
    lingers: bool,
    pauses: list[float],
) -> None:
    with contextlib.closing(BridgeHarness(1, bridges=1, devices=devices)) as harness:
        harness.turn(0)
        harness.turn(0)
        bridge = harness.bridges[0]
        bridge._settings = dataclasses.replace(bridge._settings, linger_s=linger_s)
        bridge._mqtt.may_have_more = broker_has_more
        slept_s: list[float] = []
        monkeypatch.setattr("stream_jobs.ingest.bridge.service.time.sleep", slept_s.append)

        for device in harness.devices:
            bridge.receive([(hello_topic(device.name), device.connect())])
        monkeypatch.setattr(bridge, "_poll_sockets", lambda *_: None)
        bridge._run_once()

        message = batch_topic(device.name), device.message(1)
        monkeypatch.setattr(bridge, "_poll_sockets", lambda *_: bridge.receive([message]))
        bridge._run_once()
        assert (harness.producers[0].backlogged, slept_s) == (lingers, pauses)


@pytest.mark.parametrize(
    ("devices", "batches", "linger_s", "broker_has_more", "pauses"),
    [
        (FLOOD_SESSIONS, 1, 0.01, False, [FLOOD_PAUSE_S]),
        (FLOOD_SESSIONS, 1, 0.01, True, []),
        (FLOOD_SESSIONS, 1, 0, False, []),
        (1, FLOOD_SESSIONS, 0.01, False, []),
        (1, 1, 0.01, False, []),
    ],
)
def test_bridge_gathers_a_read_only_in_a_flood_of_many_devices(
    monkeypatch: pytest.MonkeyPatch,
    devices: int,
    batches: int,
    linger_s: float,
    broker_has_more: bool,
    pauses: list[float],
) -> None:
    with contextlib.closing(BridgeHarness(1, bridges=1, devices=devices)) as harness:
        harness.turn(0)
        harness.turn(0)
        bridge = harness.bridges[0]
        bridge._settings = dataclasses.replace(bridge._settings, linger_s=linger_s)
        bridge._mqtt.may_have_more = broker_has_more
        slept_s: list[float] = []
        monkeypatch.setattr("stream_jobs.ingest.bridge.service.time.sleep", slept_s.append)

        seqs = range(1, batches + 1)
        messages = [(batch_topic(device.name), device.message(seq)) for device in harness.devices for seq in seqs]
        monkeypatch.setattr(bridge, "_poll_sockets", lambda *_: bridge.receive(messages))
        bridge._run_once()

        assert (bridge._window.records, slept_s) == (len(messages), pauses)
