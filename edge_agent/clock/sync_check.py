"""Whether a device's clock is set, from what the machine says of it.

Without a reason to doubt it a clock is taken as set, so that containers, desktops and closed sites, where nobody says
"synchronised", go on as ever. The reasons are two: a time before this program was written, and a time service that has
not set the clock since the boot of a machine without a clock of its own that goes on while it is off.
"""

from __future__ import annotations

from dataclasses import dataclass

from edgewater import limits
from edgewater.protocol.names import epoch_created_s

__all__ = ["EARLIEST_US", "Evidence", "is_misdated", "is_set", "rests_on_its_service"]

EARLIEST_US = 1_735_689_600_000_000
"""2025-01-01 UTC: no device has run this program earlier."""


@dataclass(frozen=True, slots=True)
class Evidence:
    """What a machine says of its clock. `battery_us`: what its clock with a battery says, None: it has none.
    `stepped`: somebody set the clock while the agent watched."""

    service: bool = False
    synchronised: bool = False
    battery_us: int | None = None
    stepped: bool = False


def is_set(evidence: Evidence, now_us: int) -> bool:
    """Whether a clock that says `now_us` (microseconds since 1970 UTC) can be believed."""
    if now_us < EARLIEST_US:
        return False
    went_on = evidence.battery_us is not None and evidence.battery_us >= EARLIEST_US
    return evidence.synchronised or evidence.stepped or went_on or not evidence.service


def rests_on_its_service(evidence: Evidence, now_us: int) -> bool:
    """Whether a clock is set only because somebody set it since the boot; a later look may not see that any more."""
    return is_set(evidence, now_us) and not is_set(Evidence(evidence.service, battery_us=evidence.battery_us), now_us)


def is_misdated(epoch: int, began_s: float) -> bool:
    """Whether the number of an epoch that was made after `began_s` tells a time long before."""
    return epoch_created_s(epoch) < began_s - limits.EPOCH_EARLY_S
