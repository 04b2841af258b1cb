"""Simulate a device whose clock is wrong at boot and is set later or never, with uplink faults.

Each row's value is the true time of its measurement, so the row itself shows whether its `ts` is correct.
"""

from collections import Counter
from pathlib import Path

import msgspec
import pytest

from edge_agent.clock.correction import create_clock_corrector, release_held_rows
from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.system.wall_clock.system_clock import read_boot_id
from tests.support.cases import extended_except
from tests.support.data.spooled import open_spool
from tests.support.fakes.clock_harness import COMMIT_INTERVAL_S, DAY_S, JITTER_US, WAIT_S, ClockHarness
from tests.support.faults.unset_clock import classify_timestamps

STEPS = 250


def _fates(harness: ClockHarness, known_boot: str = "") -> Counter[str]:
    return classify_timestamps(harness.bridge.accepted.values(), 2 * JITTER_US, known_boot)


@pytest.mark.parametrize("number", extended_except(range(6), 0, 1))
def test_each_row_arrives_once_with_a_correct_or_flagged_timestamp_under_faults(
    tmp_path: Path, seed: int, number: int
) -> None:
    """Flagged rows must also get a correction if the clock was set later in the same boot."""
    harness = ClockHarness(tmp_path, seed + number)
    for _ in range(STEPS):
        harness.step()
    harness.clocks.set()
    harness.finish()
    ledger, promised = harness.ledgers()
    assert {place: ledger[place] for place in promised} == harness.bridge.accepted
    harness.check_rows()
    assert _fates(harness, harness.clocks.boot).total()
    harness.close()


def _harness(tmp_path: Path, seed: int) -> ClockHarness:
    """A device that has measured twice with a wrong clock, and a bridge that answers."""
    harness = ClockHarness(tmp_path, seed)
    harness.faults = 0.0
    for _ in range(2):
        harness.append(harness.device)
    harness.hand_over(harness.device)
    return harness


def test_rows_are_held_and_sent_with_correct_times_if_the_clock_is_set_in_time(tmp_path: Path, seed: int) -> None:
    harness = _harness(tmp_path, seed)
    harness.run_for(WAIT_S - 1)
    assert not harness.bridge.accepted
    assert "is not set" in harness.device.sender.status.last_error
    harness.clocks.set()
    harness.finish()
    assert set(_fates(harness)) == {"right"}
    assert harness.device.sender.status.last_error == ""
    harness.close()


def test_rows_are_sent_flagged_after_the_clock_wait_and_corrected_later(tmp_path: Path, seed: int) -> None:
    harness = _harness(tmp_path, seed)
    harness.run_for(WAIT_S + 1)
    assert set(_fates(harness)) == {"marked"}
    harness.clock.advance(7200)
    harness.clocks.set()
    harness.finish()
    assert set(_fates(harness)) == {"corrected"}
    harness.close()


def test_reimaged_device_with_an_early_clock_is_not_mistaken_for_an_old_copy(tmp_path: Path, seed: int) -> None:
    """Until a time server answers, its clock is earlier than the last epoch that the server has forgotten."""
    harness = ClockHarness(tmp_path, seed)
    harness.faults = 0.0
    harness.clocks.set()
    for _ in range(2):
        harness.append(harness.device)
        harness.hand_over(harness.device)
        harness.finish()
        harness.kill(harness.device)
    harness.clock.advance(31 * DAY_S)
    harness.device.kill()
    harness.device.directory = tmp_path / "new"
    harness.clocks.reboot()
    harness.clocks.off_us = -90 * DAY_S * 1_000_000
    harness.device.open()
    harness.append(harness.device)
    harness.hand_over(harness.device)
    harness.run_for(WAIT_S - 1)
    harness.clocks.set()
    harness.run_for(1)
    harness.append(harness.device)
    harness.hand_over(harness.device)
    harness.finish()
    ledger, _ = harness.ledgers()
    harness.close()
    assert harness.bridge.accepted == ledger


def test_rows_stay_flagged_if_the_device_reboots_before_its_clock_is_set(tmp_path: Path, seed: int) -> None:
    harness = _harness(tmp_path, seed)
    boot = harness.clocks.boot
    harness.run_for(COMMIT_INTERVAL_S + 0.2)
    harness.reboot(harness.device)
    harness.clocks.set()
    harness.device.kill()
    harness.device.open()
    harness.append(harness.device)
    harness.hand_over(harness.device)
    harness.finish()
    assert set(_fates(harness)) == {"right", "marked"}
    sent = [wire.decode_header(payload) for payload in harness.bridge.accepted.values()]
    found = {
        row.get("unset_clock") for head, body in sent for row in decode_rows(wire.batch_body(head, body), head.rows)
    }
    assert {None if mark is None else mark.partition("/")[0] for mark in found} == {None, boot}
    harness.close()


def test_clock_correction_is_inactive_when_the_clock_is_set_or_the_wait_is_zero(tmp_path: Path, seed: int) -> None:
    harness = ClockHarness(tmp_path, seed)
    spool = harness.device.spool
    assert create_clock_corrector(spool, harness.clocks, 0) is None
    harness.faults = 0.0
    harness.clocks.set()
    harness.finish()
    assert harness.device.sender.clock_corrector is not None
    harness.clock.advance(601)
    harness.turn(harness.device)
    assert harness.device.sender.clock_corrector is None
    assert create_clock_corrector(spool, harness.clocks, WAIT_S) is None
    harness.clocks.synchronised = False  # the service has lost its servers since: a clock that was set goes on
    assert create_clock_corrector(spool, harness.clocks, WAIT_S) is None
    harness.close()


def test_held_rows_are_sent_flagged_by_a_sender_without_clock_correction(tmp_path: Path) -> None:
    """Their times are not corrected later, because they may already have been sent."""
    spool = open_spool(tmp_path)
    spool.write_properties({"clock:boot": msgspec.json.encode({"boot": read_boot_id(), "state": "waits"}).decode()})
    release_held_rows(spool)
    note = spool.properties("clock:boot")["clock:boot"]
    spool.close()
    assert note is not None
    assert msgspec.json.decode(note)["state"] == "sent"
