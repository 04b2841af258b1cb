"""The sender, spool and uplink run against the deduplicator, with seeded faults in the network and at both ends."""

from pathlib import Path
from typing import Any

import pytest

from edge_agent.spool.spool import SpoolSettings
from edge_agent.uplink.send_window import SendWindow
from edge_agent.uplink.spool_writer import SubmittedBatch
from edgewater.protocol import wire
from edgewater.protocol.wire import Kind
from tests.support.cases import extended_except
from tests.support.data.spooled import batch, value_of
from tests.support.fakes.uplink_harness import UplinkHarness

SEEDS = 6
STEPS = 250
DAY_S = 86_400.0


@pytest.mark.parametrize("round_", extended_except(range(SEEDS), *range(4)))
def test_uplink_delivers_every_accepted_batch_exactly_once_under_faults(tmp_path: Path, seed: int, round_: int) -> None:
    settings = SpoolSettings(ledger=True, compress=False)
    harness = UplinkHarness(tmp_path, seed + round_, settings, commit_interval_s=round_ % 2)
    for _ in range(STEPS):
        harness.step()
    harness.finish()
    ledger, promised = harness.ledgers()
    harness.close()
    assert promised <= set(harness.bridge.accepted)
    assert harness.bridge.accepted == {place: ledger[place] for place in harness.bridge.accepted}
    assert harness.bridge.count_values("value") <= harness.answered


@pytest.mark.parametrize("round_", extended_except(range(SEEDS // 2), 0, 1))
@pytest.mark.parametrize("policy", ["drop-oldest", "drop-lowest-priority"])
def test_overflowing_spool_delivers_each_batch_or_covers_it_with_one_skip_record(
    tmp_path: Path, seed: int, policy: str, round_: int
) -> None:
    settings = SpoolSettings(bytes_max=16_000, policy=policy, ledger=True, compress=False)
    harness = UplinkHarness(tmp_path, seed + round_, settings)
    for _ in range(STEPS):
        harness.step()
    harness.finish()
    ledger, promised = harness.ledgers()
    harness.close()
    deduplicated = harness.bridge.accepted
    assert promised <= set(deduplicated) <= set(ledger)
    for place, message in deduplicated.items():
        header = wire.parse_message_header(message)
        if header.kind is Kind.BATCH:
            assert message == ledger[place]
        else:
            listed = {item.seq: item.rows for item in wire.decode_skipped(*wire.decode_header(message))}
            assert not listed or listed[place[1]] == wire.parse_message_header(ledger[place]).rows


def _deduplicated(harness: UplinkHarness) -> None:
    """Let everything settle; what the device accepted is deduplicated as it was, none of it a dead letter."""
    harness.finish()
    ledger, _ = harness.ledgers()
    harness.close()
    assert harness.bridge.accepted == ledger


def test_low_priority_rows_arrive_after_months_behind_a_saturated_link(tmp_path: Path, seed: int) -> None:
    harness = UplinkHarness(tmp_path, seed, SpoolSettings(ledger=True), faults=0.0)
    harness.device.sender.run_once([SubmittedBatch(0, batch(0.5, priority=3))])
    for day in range(33):
        harness.device.sender.run_once([SubmittedBatch(0, batch(float(day), priority=0))])
        harness.kill(harness.device)
        harness.clock.advance(DAY_S)
        for _ in range(3):
            harness.turn(harness.device)
            harness.connect(harness.device)
            harness.up = [(topic, payload) for topic, payload in harness.up if not _is_low(topic, payload)]
            for action in (harness.arrive_up, harness.flush, harness.arrive_down):
                action(harness.device)
    assert not any(_is_low("/batch/", payload) for payload in harness.bridge.accepted.values())
    _deduplicated(harness)


def _is_low(topic: str, payload: bytes) -> bool:
    return "/batch/" in topic and wire.parse_message_header(payload).kind is Kind.BATCH and value_of(payload) == 0.5


def _trim_what_was_sent(uplink: SendWindow, epoch: Any, acknowledged: int, now_s: float) -> bool:
    return _ACKNOWLEDGE(uplink, epoch, max(acknowledged, epoch.position - 1), now_s)


def _any_answer_is_progress(uplink: SendWindow, epoch: Any, acknowledged: int, now_s: float) -> bool:
    moved = _ACKNOWLEDGE(uplink, epoch, acknowledged, now_s)
    uplink._reset_stall_timer(epoch, now_s)
    return moved


_ACKNOWLEDGE = SendWindow._acknowledge


@pytest.mark.parametrize("broken", [_trim_what_was_sent, _any_answer_is_progress])
def test_simulation_fails_when_the_trim_or_stall_rule_is_broken(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, broken: Any
) -> None:
    monkeypatch.setattr(SendWindow, "_acknowledge", broken)

    def fails(seed: int) -> bool:
        harness = UplinkHarness(tmp_path / str(seed), seed, SpoolSettings(ledger=True, compress=False), faults=0.6)
        try:
            for _ in range(STEPS):
                harness.step()
            harness.finish(500)
        except AssertionError:
            return True
        finally:
            harness.close()
        return False

    assert any(fails(seed) for seed in range(10))
