"""Decide which readings a panel shows when it has no room for all of them. The module is pure."""

import math
from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple


class Urgency(IntEnum):
    """Why a reading should be shown. The lowest comes first."""

    ALARM = 0
    OUT_OF_LIMITS = 1
    OTHER_ALARM = 2
    """Its device has an open alarm that is not about this reading."""
    EARLIER_ALARM = 3
    """It had an alarm in a chart's time range."""
    TEXT = 4
    """It has had numbers and now has a text, which is how many sensors report a fault."""
    NONE = 5


class Candidate(NamedTuple):
    """A reading of a device that a panel could show. `excess` is how far its last number is beyond its limits."""

    device: str
    name: str
    urgency: Urgency = Urgency.NONE
    excess: float = 0.0


def choose_most_urgent(candidates: Sequence[Candidate], count: int) -> list[Candidate]:
    """Return up to `count` candidates, the most urgent first.

    The excess decides which are chosen but not their order, so that lines keep their colours while values move.
    """
    chosen = set(sorted(candidates, key=lambda item: (item.urgency, -item.excess))[:count])
    return sorted((item for item in candidates if item in chosen), key=lambda item: item.urgency)


def count_urgent(candidates: Sequence[Candidate]) -> int:
    """Return the number of candidates that are out of limits, or whose device has an open alarm."""
    return sum(item.urgency <= Urgency.OTHER_ALARM for item in candidates)


def compare_with_limits(value: float | None, low: float | None, high: float | None) -> str:
    """Return "low", "high" or "ok", or "" if there is no number or no limit."""
    if value is None or math.isnan(value) or (low is None and high is None):
        return ""
    if low is not None and value < low:
        return "low"
    if high is not None and value > high:
        return "high"
    return "ok"


def measure_excess(value: float | None, low: float | None, high: float | None) -> float:
    """Return the distance from a value to the limit that it is beyond, or 0."""
    if value is not None and low is not None and value < low:
        return low - value
    if value is not None and high is not None and value > high:
        return value - high
    return 0.0
