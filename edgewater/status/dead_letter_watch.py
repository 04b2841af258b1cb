"""Warn while a count of dead letters keeps rising. A single bad message, or one burst of them, is no warning."""

from __future__ import annotations

import itertools
from collections.abc import Mapping
from dataclasses import dataclass, field

from edgewater.status.notices import Notice

DEAD_LETTERS = "dead letters"
"""The kind of the warning."""
_RISES_MIN = 3
_RISE_SPACING_S = 60.0
"""Dead letters that follow a rise within this time belong to it."""
_PAUSE_MAX_S = 3600.0


@dataclass(slots=True)
class _Source:
    count: int = 0
    rises_s: list[float] = field(default_factory=list)


class DeadLetterWatch:
    """Follows the counts of one process. The warning lasts for twice the longest pause between the latest rises."""

    def __init__(self) -> None:
        self._sources: dict[str, _Source] = {}

    def update(self, counts: Mapping[str, int], now_s: float) -> list[Notice]:
        """Return the warnings. `counts` is keyed by what rejects the messages, such as "mapping sensors"."""
        warnings = []
        for name, count in counts.items():
            source = self._sources.setdefault(name, _Source())
            if _has_stopped_rising(source.rises_s, now_s):
                source.rises_s = []

            if count > source.count and (not source.rises_s or now_s >= source.rises_s[-1] + _RISE_SPACING_S):
                source.rises_s = [*source.rises_s, now_s][-_RISES_MIN:]
            source.count = count

            if len(source.rises_s) == _RISES_MIN:
                text = f"{name} keeps rejecting messages ({count:,} dead letters); see `edgewater dead-letters list`"
                warnings.append(Notice(level="alert", kind=DEAD_LETTERS, name=name, text=text))
        return warnings


def _has_stopped_rising(rises_s: list[float], now_s: float) -> bool:
    if not rises_s:
        return False

    allowed_s = _PAUSE_MAX_S
    if len(rises_s) == _RISES_MIN:
        longest_pause_s = max(later - earlier for earlier, later in itertools.pairwise(rises_s))
        allowed_s = min(2 * longest_pause_s, _PAUSE_MAX_S)
    return now_s > rises_s[-1] + allowed_s
