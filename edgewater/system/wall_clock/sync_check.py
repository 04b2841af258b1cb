"""Decide whether a machine's clock is set.

A clock is trusted unless there is a reason to doubt it, so that containers, desktops and offline sites work although
nothing there reports "synchronized". There are two such reasons:

- The time is earlier than this program was written.
- The machine has no working battery-backed clock (RTC), and its time service has not synchronized since boot.

A device that has a CA also compares its clock with the CA's, unless it is synchronized or battery-backed.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

EARLIEST_US = 1_735_689_600_000_000
"""2025-01-01 UTC. No device ran this program before then."""
LAG_MIN_US = 120_000_000
"""A clock that is further behind the CA's is wrong. The server reports wrong clocks from the same difference on."""


class TimeSource(Enum):
    """Where the time of rows comes from."""

    UNKNOWN = auto()
    OWN_CLOCK = auto()
    UNCHECKED_CLOCK = auto()
    """The device's clock, until the CA answers with a time of which it is sure."""
    CA = auto()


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
    return is_clock_reliable(evidence, now_us) or evidence.stepped or not evidence.service


def is_clock_reliable(evidence: ClockEvidence, now_us: int) -> bool:
    """Return True for a synchronized or battery-backed clock, which the CA's time never overrules."""
    has_working_rtc = evidence.battery_us is not None and evidence.battery_us >= EARLIEST_US
    return now_us >= EARLIEST_US and (evidence.synchronised or has_working_rtc)


def choose_time_source(evidence: ClockEvidence, now_us: int, lag_us: int, *, can_wait: bool) -> TimeSource:
    """Choose between the CA's clock and the device's, which is `lag_us` behind it."""
    if lag_us > LAG_MIN_US and not is_clock_reliable(evidence, now_us):
        return TimeSource.CA
    if is_clock_set(evidence, now_us):
        return TimeSource.OWN_CLOCK

    # The time service is more exact, so it gets its chance first. A CA that is far behind may be unset itself.
    if can_wait or lag_us < -LAG_MIN_US:
        return TimeSource.UNKNOWN
    return TimeSource.CA


def is_set_only_since_boot(evidence: ClockEvidence, now_us: int) -> bool:
    """Return True if the clock is trusted only because it was set after boot.

    A later check may not see that evidence.
    """
    return is_clock_set(evidence, now_us) and not is_clock_set(
        ClockEvidence(evidence.service, battery_us=evidence.battery_us), now_us
    )
