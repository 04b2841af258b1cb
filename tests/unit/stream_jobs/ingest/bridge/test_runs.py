"""The messages of one read are appended as a run for each partition, and only what is in the log is acknowledged."""

from collections.abc import Iterator
from typing import Any
from unittest import mock

import pytest

from edgewater.protocol.dead_letter_records import decode_dead_letter
from edgewater.protocol.topics import LOG_BATCHES, batch_topic, hello_topic
from edgewater.system import tracing
from tests.support.fakes.bridge_harness import BridgeHarness

Message = tuple[str, bytes]


class Scenario:
    """One bridge and one device, whose first batch has been acknowledged."""

    def __init__(self) -> None:
        self.harness = BridgeHarness(1, bridges=1, devices=1)
        self.harness.turn(0)
        self.harness.turn(0)
        bridge, producer = self.harness.bridges[0], self.harness.producers[0]
        assert bridge is not None
        assert producer is not None
        self.bridge, self.producer, self.device = bridge, producer, self.harness.devices[0]

        self.device.accepted = 5
        bridge.receive([(hello_topic(self.device.name), self.device.connect()), *self.make_batches(1)])
        self.complete_appends()

    def make_batches(self, *seqs: int) -> list[Message]:
        return [(batch_topic(self.device.name), self.device.message(seq)) for seq in seqs]

    def complete_appends(self) -> None:
        """Answer the appends in flight, and deliver the acknowledgements."""
        self.producer.complete_all()
        self.harness.turn(0)
        self.harness.deliver_to_devices()
        self.harness.check_now()

    def read_log(self) -> list[bytes]:
        """Return the values behind the first batch."""
        return [record.value for record in self.harness.log.records(LOG_BATCHES)[1:]]


@pytest.fixture
def scenario() -> Iterator[Scenario]:
    scenario = Scenario()
    yield scenario
    scenario.harness.close()


def test_read_becomes_one_run_for_each_partition() -> None:
    harness = BridgeHarness(1, bridges=1, devices=8, partitions=2)
    harness.turn(0)
    harness.turn(0)
    for device in harness.devices:
        device.accepted = 3
    for seq in (1, 2, 3):
        harness.to_bridges += [(batch_topic(device.name), device.message(seq)) for device in harness.devices]

    producer: Any = harness.producers[0]
    with mock.patch.object(producer, "append_run", wraps=producer.append_run) as append_run:
        harness.deliver_to_bridges()
    assert sorted(call.args[1] for call in append_run.call_args_list) == [0, 1]

    producer.complete_all()
    harness.check_end()
    harness.close()


@pytest.mark.parametrize("counter", ["duplicates", "gaps", "hellos"])
def test_message_that_is_not_appended_leaves_the_run_around_it_whole(scenario: Scenario, counter: str) -> None:
    middle = {
        "duplicates": scenario.make_batches(2),
        "gaps": scenario.make_batches(5),
        "hellos": [(hello_topic(scenario.device.name), scenario.device.hello())],
    }[counter]
    counters = scenario.bridge._counters
    count_before, read_back_before = getattr(counters, counter), counters.read_back

    scenario.bridge.receive([*scenario.make_batches(2, 3), *middle, *scenario.make_batches(4)])
    scenario.complete_appends()

    assert scenario.read_log() == [scenario.device.message(seq) for seq in (2, 3, 4)]
    assert scenario.device.trimmed == counters.durable_batches == 4
    assert (getattr(counters, counter), counters.read_back) == (count_before + 1, read_back_before)


def test_dead_letter_in_a_read_keeps_its_place_between_the_batches(scenario: Scenario) -> None:
    nonsense = (batch_topic(scenario.device.name), b"nonsense")
    scenario.bridge.receive([*scenario.make_batches(2, 3), nonsense, *scenario.make_batches(4, 5)])
    scenario.complete_appends()

    values = scenario.read_log()
    assert decode_dead_letter(values.pop(2)).payload == b"nonsense"
    assert values == [scenario.device.message(seq) for seq in (2, 3, 4, 5)]
    assert (scenario.device.trimmed, scenario.bridge._counters.dead_letters) == (5, 1)


def test_failed_append_in_a_run_stops_the_acknowledgements_until_it_is_resent(scenario: Scenario) -> None:
    harness, producer = scenario.harness, scenario.producer
    scenario.bridge.receive(scenario.make_batches(2, 3, 4, 5))
    with producer.answering_together():
        producer.complete_next()
        producer.lose(harness.random)
        producer.complete_next()
        producer.complete_next()
    for _ in range(3):
        harness.clock.advance(1.0)
        scenario.complete_appends()

    assert scenario.read_log() == [scenario.device.message(seq) for seq in (2, 4, 5)]
    assert (scenario.device.trimmed, scenario.bridge._counters.failed_appends) == (2, 1)
    harness.settle()
    harness.check_end()

    scenario.complete_appends()
    assert (scenario.bridge._window.records, scenario.bridge._window.bytes) == (0, 0)


def test_run_behind_a_foreign_record_is_acknowledged_after_a_read_back(scenario: Scenario) -> None:
    scenario.bridge.receive(scenario.make_batches(2, 3, 4))
    scenario.harness.log.append(LOG_BATCHES, 0, None, b"from another writer")
    scenario.complete_appends()
    assert scenario.device.trimmed == scenario.bridge._counters.durable_batches == 4


@pytest.mark.parametrize("limit", ["_records_max", "_bytes_max"])
def test_read_ends_at_the_message_that_fills_a_small_window(scenario: Scenario, limit: str) -> None:
    batches = scenario.make_batches(2, 3, 4, 5)
    setattr(scenario.bridge._window, limit, 2 if limit == "_records_max" else len(batches[0][1]) + 1)
    unread = iter(batches)

    assert not scenario.bridge.receive(unread)
    assert scenario.bridge._window.records == len(scenario.producer.waiting) == 2
    assert list(unread) == batches[2:]


def test_messages_before_a_connection_failure_are_appended(scenario: Scenario) -> None:
    def read_until_reset() -> Iterator[Message]:
        yield from scenario.make_batches(2, 3)
        raise ConnectionResetError

    with pytest.raises(ConnectionResetError):
        scenario.bridge.receive(read_until_reset())
    scenario.complete_appends()
    assert scenario.device.trimmed == 3


def test_each_batch_of_a_run_is_traced(scenario: Scenario) -> None:
    with mock.patch.object(tracing, "ON", True), mock.patch.object(tracing, "record") as record:
        scenario.bridge.receive(scenario.make_batches(2, 3, 4))
        scenario.complete_appends()
    device = scenario.device
    assert [call.args[3] for call in record.call_args_list] == [(device.name, device.epoch, seq) for seq in (2, 3, 4)]
