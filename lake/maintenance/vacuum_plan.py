"""Which files of a lake to delete now, and which staging ids to give up so that their files may go later.

What may go at all says `transaction.orphans`. What is neither decided nor given up is given up when it was staged more
than `snapshots_kept_s` ago. That is known from its id: its base was the log's last number then, so it was staged before
any publication of a higher number. Until there is one, its time is not known.

**Delivery**: pure; what may go may go for ever, so an old state of the log does no harm. **Bounds**: one
look-up a file; `ABORTS_MAX` ids to abort at once.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass

from lake.stores import paths as layout
from lake.transaction_log.file_liveness import Fate, Fates
from lake.transaction_log.log_state import LogState

__all__ = ["ABORTS_MAX", "Condemned", "condemned"]

ABORTS_MAX = 1000


@dataclass(frozen=True, slots=True)
class Condemned:
    """Paths of files that may go now: `orphans` are those of aborted ids. `to_abort`: staging ids that may be given up.
    `undated`: whether there are files of ids that were staged after the last publication. `ripe_us`: when the next of
    the other ids may be given up (microseconds since 1970 UTC, None: there are none)."""

    files: tuple[str, ...]
    orphans: tuple[str, ...]
    to_abort: tuple[str, ...]
    undated: bool
    ripe_us: int | None


def condemned(log_state: LogState, paths: Iterable[str], now_us: int) -> Condemned:
    """What may go of `paths` (from the lake's root)."""
    fates = Fates(log_state)
    files, orphans, undated, ripe_us = [], [], False, None
    to_abort: dict[str, None] = {}
    for path in paths:
        fate = fates.of(path)
        if fate is Fate.GIVEN_UP:
            orphans.append(path)
        elif fate is Fate.UNNEEDED:
            files.append(path)
        elif fate is Fate.OPEN:
            staging = layout.staging_of(path) or ""
            time_us = _ripe_us(log_state, layout.staging_base(staging) or 0)
            if time_us is None:
                undated = True
            elif time_us < now_us and len(to_abort) < ABORTS_MAX:
                to_abort[staging] = None
            else:
                ripe_us = min(time_us, ripe_us or time_us)
    return Condemned(tuple(files), tuple(orphans), tuple(to_abort), undated, ripe_us)


def _ripe_us(log_state: LogState, base: int) -> int | None:
    """When ids of `base` may be given up; None before the first publication after it."""
    if base < log_state.forgotten_through:
        return 0
    first = bisect_right(log_state.publications, base, key=lambda published: published.number)
    if first == len(log_state.publications):
        return None
    return log_state.publications[first].at_us + log_state.parameters.snapshots_kept_s * 1_000_000
