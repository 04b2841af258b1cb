"""Append results that are applied together must have the same effect as when each is examined on its own."""

from typing import Any
from unittest import mock

import pytest
from msgspec.structs import replace

from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, batch_topic
from stream_jobs.ingest.bridge.partition_reader import PartitionReader
from stream_jobs.ingest.bridge.partition_state import BridgePartitionState
from stream_jobs.kafka.client import AppendCallback
from tests.support.fakes.bridge_harness import BridgeHarness


def send_with_faults(harness: BridgeHarness) -> None:
    """Let the devices send, and repeat, reorder or damage some of their messages."""
    rng = harness.random
    for device in harness.devices:
        device.accepted += rng.randrange(4)
    if rng.random() < 0.15:
        harness.send_hellos()
    harness.send_batches()
    messages = harness.to_bridges
    if messages and rng.random() < 0.3:
        messages.insert(rng.randrange(len(messages)), rng.choice(messages))
    if rng.random() < 0.2:
        device = rng.choice(harness.devices)
        messages.insert(rng.randint(0, len(messages)), (batch_topic(device.name), device.message(1)[1:]))
    harness.deliver_to_bridges()


def without_time(done: Any, *, with_offset: bool) -> AppendCallback:
    return lambda offset, _, error: done(offset if with_offset else -1, -1, error)


def answer_with_faults(harness: BridgeHarness) -> None:
    """Complete the appends in flight, with foreign records, restarts and incomplete answers in between."""
    rng, producer = harness.random, harness.producers[0]
    while producer is not None and producer.waiting and rng.random() < 0.98:
        chance = rng.random()
        if chance < 0.05:
            harness.log.append(LOG_BATCHES, rng.randrange(2), None, b"from another writer")
        elif chance < 0.06:
            harness.log.starts += 1
        elif chance < 0.065:
            producer.lose(rng)
        elif chance < 0.09 and producer.waiting[0].done is not None:  # An abandoned append has no callback.
            request = producer.waiting[0]
            request.done = without_time(request.done, with_offset=rng.random() < 0.5)
        else:
            with producer.answering_together():
                for _ in range(rng.randint(1, min(4, len(producer.waiting)))):
                    producer.complete_next(rng)


def run_bridge(seed: int) -> tuple[list[Any], int]:
    """Return all that a bridge knows and sends after each iteration, and how many results it examined on their own."""
    harness = BridgeHarness(seed, bridges=1, devices=4, partitions=2)
    trace: list[Any] = []
    general = BridgePartitionState.read_back_target
    with mock.patch.object(BridgePartitionState, "read_back_target", autospec=True, side_effect=general) as examined:
        for _ in range(60):
            harness.clock.advance(0.1)
            harness.turn(0)
            bridge = harness.bridges[0]
            assert bridge is not None
            trace.append((list(harness.to_devices), bridge._counters.status_fields()))
            for reader in bridge._bridge_log._partitions:
                state = reader.state and (reader.state.dedup.to_bytes(), repr(reader.state._ahead))
                trace.append((state, reader.last_crc, reader._last_connection))
            harness.deliver_to_devices()
            send_with_faults(harness)
            answer_with_faults(harness)
    trace += [harness.log.records(topic, number) for topic in (LOG_BATCHES, LOG_CHECKPOINTS) for number in range(2)]
    harness.settle()
    harness.check_end()
    harness.close()
    return trace, examined.call_count


@pytest.mark.parametrize("part", [0, *(pytest.param(part, marks=pytest.mark.extended) for part in range(1, 20))])
def test_consecutive_results_have_the_same_effect_together_as_one_by_one(
    part: int, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    together, examined = run_bridge(seed + part)
    monkeypatch.setattr(PartitionReader, "_continues_state", lambda *_: False)
    one_by_one, all_examined = run_bridge(seed + part)
    assert together == one_by_one
    assert 0 < examined < all_examined


@pytest.mark.parametrize(
    "fault", [{}, {"connection": (0, 0)}, {"offset": 9}, {"append_time_ms": -1}, {"error": OSError()}]
)
def test_only_a_usual_result_is_applied_without_examining_its_records(fault: dict[str, Any]) -> None:
    harness = BridgeHarness(1, bridges=1, devices=1)
    harness.turn(0)
    harness.turn(0)
    bridge, producer, device = harness.bridges[0], harness.producers[0], harness.devices[0]
    assert bridge is not None
    assert producer is not None
    for seqs in ([1], [2, 3, 4]):
        harness.turn(0)
        bridge.receive([(batch_topic(device.name), device.message(seq)) for seq in seqs])
        producer.complete_all()

    (result,) = bridge._window.take_results()
    reader = bridge._bridge_log._partitions[0]
    assert reader.state is not None
    assert result.record_count == 3
    assert reader._continues_state(reader.state, replace(result, **fault)) == (not fault)
    harness.close()
