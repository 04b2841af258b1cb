"""Decide which files to delete now, and which stale staging ids to abort so that their files can be deleted later.

`transaction_log/file_liveness.py` defines which files are deletable. An id that is neither committed nor aborted is
aborted once it is older than `snapshots_kept_s`. Its age follows from its base, which was the log's last record number
when it was staged: it is older than any publication with a higher number. Until such a publication exists, its age is
unknown.

Guarantees: a deletable file stays deletable forever, so using an outdated log state is safe.

Limits: the cost is one lookup per file. A plan aborts at most `ABORTS_MAX` ids.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass

from lake.stores import paths
from lake.transaction_log.file_liveness import Fate, Fates
from lake.transaction_log.log_state import LogState

__all__ = ["ABORTS_MAX", "Condemned", "condemned"]

ABORTS_MAX = 1000


@dataclass(frozen=True, slots=True)
class Condemned:
    """The result of `plan_vacuum()`.

    Attributes:
        files: Deletable files of committed or expired staging ids.
        orphans: Deletable files of aborted staging ids.
        to_abort: The staging ids that can be aborted now.
        undated: Whether any file was staged after the last publication, so that its age is unknown.
        next_abort_us: When the next remaining id can be aborted, in microseconds since 1970, or None if there is none.
    """

    files: tuple[str, ...]
    orphans: tuple[str, ...]
    to_abort: tuple[str, ...]
    undated: bool
    ripe_us: int | None


def condemned(log_state: LogState, file_paths: Iterable[str], now_us: int) -> Condemned:
    """Decide which files can be deleted and which stale staged transactions to abort.

    `file_paths` are relative to the lake's root.
    """
    classifier = Fates(log_state)
    files = []
    orphans = []
    undated = False
    next_abort_us = None
    to_abort: dict[str, None] = {}
    for path in file_paths:
        state = classifier.of(path)
        if state is Fate.GIVEN_UP:
            orphans.append(path)
        elif state is Fate.UNNEEDED:
            files.append(path)
        elif state is Fate.OPEN:
            staging = paths.staging_of(path) or ""
            time_us = _ripe_us(log_state, paths.staging_base(staging) or 0)
            if time_us is None:
                undated = True
            elif time_us < now_us and len(to_abort) < ABORTS_MAX:
                to_abort[staging] = None
            else:
                next_abort_us = min(time_us, next_abort_us or time_us)
    return Condemned(tuple(files), tuple(orphans), tuple(to_abort), undated, next_abort_us)


def _ripe_us(log_state: LogState, base: int) -> int | None:
    """Return when staging ids with this `base` can be aborted, or None if nothing has been published since."""
    if base < log_state.forgotten_through:
        return 0
    first = bisect_right(log_state.publications, base, key=lambda published: published.number)
    if first == len(log_state.publications):
        return None
    return log_state.publications[first].at_us + log_state.parameters.snapshots_kept_s * 1_000_000
