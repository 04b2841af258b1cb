"""Simulate a device whose clock is wrong at boot and is set later or never, with uplink faults.

Each row's value is the true time of its measurement, so the row itself shows whether its `ts` is correct.
"""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import msgspec
import pytest

from edge_agent.clock.correction import ClockCorrector, create_clock_corrector, release_held_rows
from edge_agent.clock.sync_check import EARLIEST_US, ClockEvidence
from edge_agent.clock.system_clock import read_boot_id
from edge_agent.spool.spool import NewBatch, Spool, SpoolSettings
from edge_agent.uplink.spool_writer import SubmittedBatch
from edgewater.protocol import columns, wire
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.system.clock import Clock
from tests.support.data.spooled import open_spool
from tests.support.fakes.uplink_harness import Device, UplinkHarness
from tests.support.faults.unset_clock import classify_timestamps

STEPS = 250
WAIT_S = 3.0
JITTER_US = 50
"""Two clocks are not read at the same moment."""
DAY_S = 86_400
YEAR_S = 365 * DAY_S


class Clocks:
    """A machine whose clock with every boot is wrong again, until its time service has set it."""

    def __init__(self, harness: ClockHarness) -> None:
        self._harness = harness
        self._boots = 0
        self.reboot()

    def reboot(self) -> None:
        """The time since the boot begins anew, and the clock with what it said last."""
        self._boots += 1
        self.boot = f"b{self._boots}"
        self.synchronised = False
        self._began_us = self._harness.clock.time_us()
        self.off_us = -self._harness.random.randrange(2_000_000, 10**15)

    def time_us(self) -> int:
        return self._harness.clock.time_us() + self.off_us

    def monotonic_s(self) -> float:
        return self._harness.clock.monotonic_s()

    def since_boot_us(self) -> int:
        return self._harness.clock.time_us() - self._began_us

    def offset_us(self) -> int:
        return self._began_us + self.off_us + self._harness.random.randrange(-JITTER_US, JITTER_US)

    def evidence(self, *, stepped: bool = False) -> ClockEvidence:
        return ClockEvidence(service=True, synchronised=self.synchronised, stepped=stepped)

    def set(self) -> None:
        """The time service has answered."""
        self.synchronised, self.off_us = True, 0


class ClockHarness(UplinkHarness):
    """The uplink's harness with such a machine, and functions that hold their rows back for a while."""

    def __init__(self, directory: Path, seed: int) -> None:
        self._clocks: Clocks | None = None
        self.in_hand: list[NewBatch] = []
        super().__init__(directory, seed, SpoolSettings(ledger=True))

    @property
    def clocks(self) -> Clocks:
        """Made when it is first asked for, since the device opens its spool while the harness is made."""
        if self._clocks is None:
            self.clock.jump((EARLIEST_US - self.clock.time_us()) / 1e6 + YEAR_S)
            self._clocks = Clocks(self)
        return self._clocks

    def device_clock(self) -> Clock:
        return self.clocks

    def clock_keeper(self, spool: Spool) -> ClockCorrector | None:
        return create_clock_corrector(spool, self.clocks, WAIT_S)

    def step(self) -> None:
        """One thing happens."""
        device = self.device
        action = self.random.choices(
            [self.append, self.turn, self.connect, self.arrive_up, self.arrive_down, self.flush, self.cut,
             self.restart_bridge, self.kill, self.set_clock, self.reboot],
            [6, 6, 4, 14, 8, 3, 0.3, 0.2, 0.4, 0.5, 0.15],
        )[0]  # fmt: skip
        action(device)
        self.clock.advance(self.random.expovariate(10))
        self.check()

    def append(self, device: Device) -> None:
        """A function measures, and hands over what it has, now or with a later call."""
        times = [self.clocks.time_us() - late for late in (2, 1, 0)]
        true = self.clock.time_us()
        body = wire.encode_columns(
            [
                columns.timestamp_column("ts", times),
                columns.float_column("true", [float(true - late) for late in (2, 1, 0)]),
            ]
        )
        self.in_hand.append(NewBatch("levels", 3, body, "tank", priority=self.random.randrange(3)))
        if self.random.random() < 0.7:
            self.hand_over(device)

    def hand_over(self, device: Device) -> None:
        """The agent gets what the functions have."""
        things = [SubmittedBatch(None, each) for each in self.in_hand]
        self.in_hand = []
        device.sender.run_once(things)

    def kill(self, device: Device) -> None:
        """The functions die with the agent."""
        self.in_hand = []
        super().kill(device)

    def set_clock(self, _device: Device) -> None:
        """By the time service."""
        self.clocks.set()

    def reboot(self, device: Device) -> None:
        """Power was lost."""
        self.in_hand = []
        device.kill()
        self.clocks.reboot()
        device.open()


def _fates(harness: ClockHarness, known_boot: str = "") -> Counter[str]:
    return classify_timestamps(harness.bridge.accepted.values(), 2 * JITTER_US, known_boot)


@pytest.mark.parametrize("number", range(6))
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


def _go_on(harness: ClockHarness, seconds: float) -> None:
    for _ in range(round(seconds / 0.1)):
        for action in (harness.turn, harness.connect, harness.arrive_up, harness.flush, harness.arrive_down):
            action(harness.device)
        harness.clock.advance(0.1)


def test_rows_are_held_and_sent_with_correct_times_if_the_clock_is_set_in_time(tmp_path: Path, seed: int) -> None:
    harness = _harness(tmp_path, seed)
    _go_on(harness, WAIT_S - 1)
    assert not harness.bridge.accepted
    assert "is not set" in harness.device.sender.status.last_error
    harness.clocks.set()
    harness.finish()
    assert set(_fates(harness)) == {"right"}
    assert harness.device.sender.status.last_error == ""
    harness.close()


def test_rows_are_sent_flagged_after_the_clock_wait_and_corrected_later(tmp_path: Path, seed: int) -> None:
    harness = _harness(tmp_path, seed)
    _go_on(harness, WAIT_S + 1)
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
    _go_on(harness, WAIT_S - 1)
    harness.clocks.set()
    _go_on(harness, 1)
    harness.append(harness.device)
    harness.hand_over(harness.device)
    harness.finish()
    ledger, _ = harness.ledgers()
    harness.close()
    assert harness.bridge.accepted == ledger


def test_rows_stay_flagged_if_the_device_reboots_before_its_clock_is_set(tmp_path: Path, seed: int) -> None:
    harness = _harness(tmp_path, seed)
    boot = harness.clocks.boot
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
