"""A bridge sleeps longer while it has nothing to do, and only then."""

from collections.abc import Callable, Iterator
from unittest import mock

import pytest

from edgewater.protocol.topics import LOG_TABLES, hello_topic
from stream_jobs.ingest.bridge.log_writer import QUIET_AFTER_S
from tests.support.fakes.bridge_harness import BridgeHarness

Sleep = Callable[..., float]


@pytest.fixture
def harness() -> Iterator[BridgeHarness]:
    harness = BridgeHarness(1, bridges=1, devices=1)
    harness.turn(0)
    yield harness
    harness.close()


@pytest.fixture
def sleep(harness: BridgeHarness, monkeypatch: pytest.MonkeyPatch) -> Sleep:
    """Provide a function that runs one iteration of a ready bridge, and returns how long it asked to sleep."""
    bridge, poll = harness.bridges[0], mock.Mock()
    monkeypatch.setattr("stream_jobs.ingest.bridge.service.select", mock.Mock(poll=lambda: poll))
    monkeypatch.setattr(bridge._mqtt, "register", mock.Mock(), raising=False)

    def run_once(*, is_woken: bool = False) -> float:
        def wait(timeout_ms: float) -> list[tuple[int, int]]:
            if is_woken:
                return [(bridge._window.fileno(), 1)]
            harness.clock.advance(timeout_ms / 1000 + 1e-6)
            return []

        poll.poll.side_effect = wait
        bridge._run_once()
        return round(poll.poll.call_args.args[0] / 1000, 3)

    assert run_once() == 0.1
    return run_once


def test_idle_bridge_wakes_only_to_write_its_status(sleep: Sleep) -> None:
    assert [sleep() for _ in range(3)] == [2.0] * 3


def test_woken_bridge_ticks_and_writes_its_status_before_it_rests_again(sleep: Sleep) -> None:
    assert [sleep(is_woken=True), sleep(), sleep(), sleep()] == [2.0, 0.1, 0.4, 1.5]


def test_bridge_keeps_ticking_while_a_broker_is_disconnected(harness: BridgeHarness, sleep: Sleep) -> None:
    harness.bridges[0]._mqtt.state = "1 of 2 brokers connected"
    assert [sleep(), sleep()] == [0.1, 0.1]


def test_bridge_keeps_ticking_until_a_hello_is_answered(harness: BridgeHarness, sleep: Sleep) -> None:
    device = harness.devices[0]
    harness.bridges[0].receive([(hello_topic(device.name), device.connect())])
    assert sleep() <= 0.1
    assert harness.to_devices
    assert sleep() > 0.1


@pytest.mark.parametrize("event", ["message", "restart of the log"])
def test_idle_bridge_reads_the_shard_tables_only_after_an_event(
    harness: BridgeHarness, sleep: Sleep, event: str
) -> None:
    bridge, device = harness.bridges[0], harness.devices[0]
    client = bridge._bridge_log._connections.client
    with mock.patch.object(client, "read", wraps=client.read) as read:
        sleep()
        sleep()
        read.assert_not_called()

        if event == "message":
            bridge.receive([(hello_topic(device.name), device.connect())])
        else:
            harness.log.starts += 1
        sleep()
        assert read.call_args_list[0].args[0] == LOG_TABLES


def test_quiet_bridge_asks_the_log_less_often_until_a_message_arrives(harness: BridgeHarness, sleep: Sleep) -> None:
    bridge, device = harness.bridges[0], harness.devices[0]
    client = bridge._bridge_log._connections.client
    quiet_at_s = harness.clock.monotonic_s() + QUIET_AFTER_S
    while harness.clock.monotonic_s() < quiet_at_s:
        sleep()

    with mock.patch.object(client, "end", wraps=client.end) as end:
        assert sum(sleep() for _ in range(30)) == 60
        assert end.call_args_list.count(mock.call(LOG_TABLES, 0)) == 10

    # A device must not wait for the longer interval.
    with mock.patch.object(client, "read", wraps=client.read) as read:
        for _ in range(3):
            sleep()
            read.reset_mock()
            bridge.receive([(hello_topic(device.name), device.connect())])
            harness.clock.advance(1)
            sleep()
            assert read.call_args_list[0].args[0] == LOG_TABLES
