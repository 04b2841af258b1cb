"""The clocks of a board without a clock battery, which a test moves by hand."""

from edgewater.system.clock import ManualClock
from edgewater.system.wall_clock.sync_check import ClockEvidence

BOOTED_US = 1_767_225_600_000_000
"""2026-01-01 00:00 UTC."""


class BoardClocks(ManualClock):
    def __init__(self, boot: str = "b1", *, sees_service: bool = True) -> None:
        super().__init__(BOOTED_US)
        self.boot = boot
        self._sees_service = sees_service

    def since_boot_us(self) -> int:
        return round(self.monotonic_s() * 1e6)

    def offset_us(self) -> int:
        return self.time_us() - self.since_boot_us()

    def evidence(self, *, stepped: bool = False) -> ClockEvidence:
        return ClockEvidence(self._sees_service, self._sees_service and self.synchronized, stepped=stepped)

    def synchronize(self, step_s: float) -> None:
        self.jump(step_s)
        self.synchronized = True
