"""Recognize an epoch that was numbered by a clock that was not set."""

from __future__ import annotations

from edgewater import limits
from edgewater.protocol.names import epoch_created_s


def is_misdated(epoch: int, began_s: float) -> bool:
    """Return True if an epoch that was created after `began_s` has a number with a much earlier time."""
    return epoch_created_s(epoch) < began_s - limits.EPOCH_EARLY_S
