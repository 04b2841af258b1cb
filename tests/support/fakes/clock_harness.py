"""The uplink's harness on a machine whose clock is wrong after each boot."""

from dataclasses import replace
from pathlib import Path

from edge_agent.clock.correction import ClockCorrector, create_clock_corrector
from edge_agent.spool.spool import NewBatch, Spool, SpoolSettings
from edgewater.protocol import columns, wire
from edgewater.system.clock import Clock
from edgewater.system.wall_clock.sync_check import EARLIEST_US, ClockEvidence
from tests.support.fakes.uplink_harness import Device, UplinkHarness

WAIT_S = 3.0
COMMIT_INTERVAL_S = 1.0
JITTER_US = 50
"""Two clocks are not read at the same moment."""
DAY_S = 86_400
YEAR_S = 365 * DAY_S


class Clocks:
    """A machine whose clock with every boot is wrong again, until its time service has set it."""

    def __init__(self, harness: ClockHarness) -> None:
        self._harness = harness
        self._boots = 0
        self.hardware = ClockEvidence(service=True)
        self.has_synchronized_host = False
        self.used_offset_us: int | None = None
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
        return replace(self.hardware, synchronised=self.synchronised, stepped=stepped)

    def is_synchronized(self) -> bool:
        return self.synchronised or self.has_synchronized_host

    def use_offset(self, offset_us: int | None) -> None:
        self.used_offset_us = offset_us

    def set(self) -> None:
        """The time service has answered."""
        self.synchronised, self.off_us = True, 0


class ClockHarness(UplinkHarness):
    """The uplink's harness with such a machine, and functions that hold their rows back for a while."""

    value_column = "true"

    def __init__(self, directory: Path, seed: int) -> None:
        self._clocks: Clocks | None = None
        self.in_hand: list[NewBatch] = []
        self._rows_at_risk = 0
        super().__init__(directory, seed, SpoolSettings(ledger=True), commit_interval_s=COMMIT_INTERVAL_S)

    @property
    def clocks(self) -> Clocks:
        """Made when it is first asked for, since the device opens its spool while the harness is made."""
        if self._clocks is None:
            self.clock.jump((EARLIEST_US - self.clock.time_us()) / 1e6 + YEAR_S)
            self._clocks = Clocks(self)
        return self._clocks

    @property
    def boot_id(self) -> str:
        return self.clocks.boot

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

    def run_for(self, seconds: float) -> None:
        """Let the time pass with a working connection."""
        for _ in range(round(seconds / 0.1)):
            for action in (self.turn, self.connect, self.arrive_up, self.flush, self.arrive_down):
                action(self.device)
            self.clock.advance(0.1)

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
        batches, self.in_hand = self.in_hand, []
        self.submit(device, batches)

    def kill(self, device: Device) -> None:
        """The functions die with the agent."""
        self.in_hand = []
        super().kill(device)

    def set_clock(self, _device: Device) -> None:
        """By the time service."""
        self.clocks.set()

    def reboot(self, device: Device) -> None:
        """Cut the power. The recent file stays, but it is from another boot."""
        self.in_hand = []
        self._rows_at_risk += device.sender.intake.held_rows + device.spool.unsaved.rows
        device.kill()
        self.clocks.reboot()
        device.open()
        for session in device.spool.list_sessions():
            self.last_saved_seqs.setdefault(session.epoch, session.last_seq)

    def check_rows(self) -> None:
        """After `finish`, assert that each answered row has arrived once, unless it was in memory at a power cut."""
        arrived = self.bridge.count_values(self.value_column)
        assert not arrived - self.answered, "rows are doubled"
        assert (self.answered - arrived).total() <= self._rows_at_risk, "rows are lost"
