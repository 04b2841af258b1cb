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
from tests.support.fakes.uplink_world import Device, World
from tests.support.faults.unset_clock import fates

STEPS = 250
WAIT_S = 3.0
JITTER_US = 50
"""Two clocks are not read at the same moment."""
DAY_S = 86_400
YEAR_S = 365 * DAY_S


class Clocks:
    """A machine whose clock with every boot is wrong again, until its time service has set it."""

    def __init__(self, world: ClockWorld) -> None:
        self._world = world
        self._boots = 0
        self.reboot()

    def reboot(self) -> None:
        """The time since the boot begins anew, and the clock with what it said last."""
        self._boots += 1
        self.boot = f"b{self._boots}"
        self.synchronised = False
        self._began_us = self._world.clock.time_us()
        self.off_us = -self._world.random.randrange(2_000_000, 10**15)

    def time_us(self) -> int:
        return self._world.clock.time_us() + self.off_us

    def monotonic_s(self) -> float:
        return self._world.clock.monotonic_s()

    def since_boot_us(self) -> int:
        return self._world.clock.time_us() - self._began_us

    def offset_us(self) -> int:
        return self._began_us + self.off_us + self._world.random.randrange(-JITTER_US, JITTER_US)

    def evidence(self, *, stepped: bool = False) -> ClockEvidence:
        return ClockEvidence(service=True, synchronised=self.synchronised, stepped=stepped)

    def set(self) -> None:
        """The time service has answered."""
        self.synchronised, self.off_us = True, 0


class ClockWorld(World):
    """The uplink's world with such a machine, and functions that hold their rows back for a while."""

    def __init__(self, directory: Path, seed: int) -> None:
        self._clocks: Clocks | None = None
        self.in_hand: list[NewBatch] = []
        super().__init__(directory, seed, SpoolSettings(ledger=True))

    @property
    def clocks(self) -> Clocks:
        """Made when it is first asked for, since the device opens its spool while the world is made."""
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


def _fates(world: ClockWorld, known_boot: str = "") -> Counter[str]:
    return fates(world.bridge.accepted.values(), 2 * JITTER_US, known_boot)


@pytest.mark.parametrize("number", range(6))
def test_each_row_arrives_once_with_a_correct_or_flagged_timestamp_under_faults(
    tmp_path: Path, seed: int, number: int
) -> None:
    """Flagged rows must also get a correction if the clock was set later in the same boot."""
    world = ClockWorld(tmp_path, seed + number)
    for _ in range(STEPS):
        world.step()
    world.clocks.set()
    world.finish()
    ledger, promised = world.ledgers()
    assert {place: ledger[place] for place in promised} == world.bridge.accepted
    assert _fates(world, world.clocks.boot).total()
    world.close()


def _world(tmp_path: Path, seed: int) -> ClockWorld:
    """A device that has measured twice with a wrong clock, and a bridge that answers."""
    world = ClockWorld(tmp_path, seed)
    world.faults = 0.0
    for _ in range(2):
        world.append(world.device)
    world.hand_over(world.device)
    return world


def _go_on(world: ClockWorld, seconds: float) -> None:
    for _ in range(round(seconds / 0.1)):
        for action in (world.turn, world.connect, world.arrive_up, world.flush, world.arrive_down):
            action(world.device)
        world.clock.advance(0.1)


def test_rows_are_held_and_sent_with_correct_times_if_the_clock_is_set_in_time(tmp_path: Path, seed: int) -> None:
    world = _world(tmp_path, seed)
    _go_on(world, WAIT_S - 1)
    assert not world.bridge.accepted
    assert "is not set" in world.device.sender.status.last_error
    world.clocks.set()
    world.finish()
    assert set(_fates(world)) == {"right"}
    assert world.device.sender.status.last_error == ""
    world.close()


def test_rows_are_sent_flagged_after_the_clock_wait_and_corrected_later(tmp_path: Path, seed: int) -> None:
    world = _world(tmp_path, seed)
    _go_on(world, WAIT_S + 1)
    assert set(_fates(world)) == {"marked"}
    world.clock.advance(7200)
    world.clocks.set()
    world.finish()
    assert set(_fates(world)) == {"corrected"}
    world.close()


def test_reimaged_device_with_an_early_clock_is_not_mistaken_for_an_old_copy(tmp_path: Path, seed: int) -> None:
    """Until a time server answers, its clock is earlier than the last epoch that the server has forgotten."""
    world = ClockWorld(tmp_path, seed)
    world.faults = 0.0
    world.clocks.set()
    for _ in range(2):
        world.append(world.device)
        world.hand_over(world.device)
        world.finish()
        world.kill(world.device)
    world.clock.advance(31 * DAY_S)
    world.device.kill()
    world.device.directory = tmp_path / "new"
    world.clocks.reboot()
    world.clocks.off_us = -90 * DAY_S * 1_000_000
    world.device.open()
    world.append(world.device)
    world.hand_over(world.device)
    _go_on(world, WAIT_S - 1)
    world.clocks.set()
    _go_on(world, 1)
    world.append(world.device)
    world.hand_over(world.device)
    world.finish()
    ledger, _ = world.ledgers()
    world.close()
    assert world.bridge.accepted == ledger


def test_rows_stay_flagged_if_the_device_reboots_before_its_clock_is_set(tmp_path: Path, seed: int) -> None:
    world = _world(tmp_path, seed)
    boot = world.clocks.boot
    world.reboot(world.device)
    world.clocks.set()
    world.device.kill()
    world.device.open()
    world.append(world.device)
    world.hand_over(world.device)
    world.finish()
    assert set(_fates(world)) == {"right", "marked"}
    sent = [wire.decode_header(payload) for payload in world.bridge.accepted.values()]
    found = {
        row.get("unset_clock") for head, body in sent for row in decode_rows(wire.batch_body(head, body), head.rows)
    }
    assert {None if mark is None else mark.partition("/")[0] for mark in found} == {None, boot}
    world.close()


def test_clock_correction_is_inactive_when_the_clock_is_set_or_the_wait_is_zero(tmp_path: Path, seed: int) -> None:
    world = ClockWorld(tmp_path, seed)
    spool = world.device.spool
    assert create_clock_corrector(spool, world.clocks, 0) is None
    world.faults = 0.0
    world.clocks.set()
    world.finish()
    assert world.device.sender.clock_corrector is not None
    world.clock.advance(601)
    world.turn(world.device)
    assert world.device.sender.clock_corrector is None
    assert create_clock_corrector(spool, world.clocks, WAIT_S) is None
    world.clocks.synchronised = False  # the service has lost its servers since: a clock that was set goes on
    assert create_clock_corrector(spool, world.clocks, WAIT_S) is None
    world.close()


def test_held_rows_are_sent_flagged_by_a_sender_without_clock_correction(tmp_path: Path) -> None:
    """Their times are not corrected later, because they may already have been sent."""
    spool = open_spool(tmp_path)
    spool.write_properties({"clock:boot": msgspec.json.encode({"boot": read_boot_id(), "state": "waits"}).decode()})
    release_held_rows(spool)
    note = spool.properties("clock:boot")["clock:boot"]
    spool.close()
    assert note is not None
    assert msgspec.json.decode(note)["state"] == "sent"
