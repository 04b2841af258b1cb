"""Decide which files to delete now, and which abandoned transactions to abort so that their files can be deleted later.

A transaction writes its files before it commits. Their names contain its staging id, and the transaction log records
whether that id was committed or aborted. The files of an aborted id are called orphans (`FileState.GIVEN_UP`). An id
expires, and can no longer be committed, once `staging_expires_after` more records have been logged.
`transaction_log/file_liveness.py` defines which files are deletable.

An id that is still open is aborted once it is older than `snapshots_kept_s`. An id contains no time, but it does
contain its base: the number of the log's last record when the id was created.

A publication is a log record that makes a snapshot visible to readers, and it has a time. An id is older than the first
publication after its base, so its age is counted from there. Until that publication exists, its age is unknown.

The id of a rebuild of the minutes is not aborted while its claim holds (see `rebuild_claim.py`).

Guarantees: a deletable file stays deletable forever, so using an outdated log state is safe.

Limits: the cost is one lookup per file. A plan aborts at most `ABORTS_MAX` ids.
"""

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass

from lake.maintenance.rebuild_claim import read_claim
from lake.stores import paths
from lake.transaction_log.file_liveness import FileClassifier, FileState
from lake.transaction_log.log_state import LogState

ABORTS_MAX = 1000


@dataclass(frozen=True, slots=True)
class VacuumPlan:
    """The result of `plan_vacuum()`.

    Attributes:
        files: Deletable files whose staging id was committed, or has become too old to commit.
        orphans: Deletable files of aborted staging ids.
        to_abort: The staging ids that can be aborted now.
        undated: Whether any file was staged after the last publication, so that its age is unknown.
        next_abort_us: When the next remaining id can be aborted, in microseconds since 1970, or None if there is none.
    """

    files: tuple[str, ...]
    orphans: tuple[str, ...]
    to_abort: tuple[str, ...]
    undated: bool
    next_abort_us: int | None


def plan_vacuum(log_state: LogState, file_paths: Iterable[str], now_us: int) -> VacuumPlan:
    """Decide which files can be deleted and which staging ids to abort.

    `file_paths` are relative to the lake's root.
    """
    classifier = FileClassifier(log_state)
    claim = read_claim(log_state.chains)
    claimed_id = claim.staging if claim is not None and claim.holds(now_us) else None

    files = []
    orphans = []
    undated = False
    next_abort_us = None
    to_abort: dict[str, None] = {}
    for path in file_paths:
        state = classifier.classify(path)
        if state is FileState.GIVEN_UP:
            orphans.append(path)
        elif state is FileState.UNNEEDED:
            files.append(path)
        elif state is FileState.OPEN and (staging_id := paths.parse_staging_id(path) or "") != claimed_id:
            abort_time_us = _get_abort_time_us(log_state, paths.staging_base(staging_id) or 0)
            if abort_time_us is None:
                undated = True
            elif abort_time_us < now_us and len(to_abort) < ABORTS_MAX:
                to_abort[staging_id] = None
            else:
                next_abort_us = min(abort_time_us, next_abort_us or abort_time_us)
    return VacuumPlan(tuple(files), tuple(orphans), tuple(to_abort), undated, next_abort_us)


def _get_abort_time_us(log_state: LogState, base: int) -> int | None:
    """Return when staging ids with this `base` can be aborted, or None if nothing has been published since.

    Return 0, meaning at once, if the base is below `forgotten_through`. A snapshot that was published after such an id
    has already been discarded for its age, so the id is old enough too.
    """
    if base < log_state.forgotten_through:
        return 0
    first = bisect_right(log_state.publications, base, key=lambda published: published.number)
    if first == len(log_state.publications):
        return None
    return log_state.publications[first].at_us + log_state.parameters.snapshots_kept_s * 1_000_000
