"""Decide whether a device's clock is set.

A clock is trusted unless there is a reason to doubt it, so that containers, desktops and offline sites work although
nothing there reports "synchronized". There are two such reasons:

- The time is earlier than this program was written.
- The machine has no working battery-backed clock (RTC), and its time service has not synchronized since boot.
"""

from __future__ import annotations

from dataclasses import dataclass

from edgewater import limits
from edgewater.protocol.names import epoch_created_s

__all__ = ["EARLIEST_US", "ClockEvidence", "is_clock_set", "is_misdated", "is_set_only_since_boot"]

EARLIEST_US = 1_735_689_600_000_000
"""2025-01-01 UTC. No device ran this program before then."""


@dataclass(frozen=True, slots=True)
class ClockEvidence:
    """The facts about a machine's clock.

    Attributes:
        service: Whether a time service is running.
        synchronised: Whether that service has synchronized the clock.
        battery_us: The time of the battery-backed clock, or None if there is none.
        stepped: Whether the clock was set while the agent was running.
    """

    service: bool = False
    synchronised: bool = False
    battery_us: int | None = None
    stepped: bool = False


def is_clock_set(evidence: ClockEvidence, now_us: int) -> bool:
    """Return True if a clock that shows `now_us` (microseconds since 1970 UTC) can be trusted."""
    if now_us < EARLIEST_US:
        return False
    has_working_rtc = evidence.battery_us is not None and evidence.battery_us >= EARLIEST_US
    return evidence.synchronised or evidence.stepped or has_working_rtc or not evidence.service


def is_set_only_since_boot(evidence: ClockEvidence, now_us: int) -> bool:
    """Return True if the clock is trusted only because it was set after boot.

    A later check may not see that evidence.
    """
    return is_clock_set(evidence, now_us) and not is_clock_set(
        ClockEvidence(evidence.service, battery_us=evidence.battery_us), now_us
    )


def is_misdated(epoch: int, began_s: float) -> bool:
    """Return True if an epoch that was created after `began_s` has a number with a much earlier time."""
    return epoch_created_s(epoch) < began_s - limits.EPOCH_EARLY_S
