"""Create a lake as a worker does: its `readings_1m` is an automatic view (see `tables/minute_view.py`).

Guarantees: the mode of an existing lake never changes here. If its creator is killed before the first transaction, or
another writer's readings come first, the new lake keeps the table.
"""

import os
from contextlib import suppress

from edgewater.protocol.streams import MINUTES, READINGS
from edgewater.system.clock import Clock
from lake.commits import Commits, open_commits
from lake.snapshots.progress import ProgressStore
from lake.tables.minute_view import AUTOMATIC_POSITION, VIEW_POSITION, encode_switch
from lake.transaction_log.coordinator import AbortedError
from lake.transaction_log.identity import open_storage, read_identity, resolve_location
from lake.transaction_log.log_state import LogState


def open_worker_lake(path: str | os.PathLike[str], *, clock: Clock | None = None, polls: bool = False) -> Commits:
    """Open the lake at `path`, and create it if there is none. See `open_commits()` for the arguments and errors."""
    is_new = read_identity(open_storage(resolve_location(path))) is None
    lake = open_commits(path, create=True, clock=clock, polls=polls)
    if is_new:
        _start_with_view(lake)
    return lake


def _start_with_view(lake: Commits) -> None:
    unwritten = ProgressStore(lake.storage, {})
    view = unwritten.update_state(*VIEW_POSITION, encode_switch({}))
    prepared = lake.prepare({}, [view, unwritten.update_state(*AUTOMATIC_POSITION, b"")])
    prepared.find_conflict = _forbid_readings

    with suppress(AbortedError):  # Another process was faster, and its mode stands.
        lake.commit(prepared)
    lake.publish()


def _forbid_readings(log_state: LogState) -> str | None:
    return "minutes" if log_state.tables.keys() & {READINGS, MINUTES} else None
