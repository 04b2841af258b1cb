"""Space out repeated work in proportion to its cost."""

from __future__ import annotations


def compute_period_s(took_s: float, pause_max_s: float = 60.0) -> float:
    """Return the time from one start to the next at which the work takes a tenth of the time.

    The pause is bounded. Otherwise a process that was suspended for an hour during the work would rest for nine.
    """
    return took_s + min(9 * took_s, pause_max_s)
