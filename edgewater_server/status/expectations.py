"""Change the device registry, and pass its field `expected` and deleted devices on to bridges and mappings.

On a cluster they do not get it. The readers of their device lists apply it instead, from the lake.
"""

import fcntl
import logging
import os
import threading
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError
from lake.devices.customer_marks import NO_MARKS, MarksUpdate
from lake.devices.deleted_patterns import DELETED_PATTERNS_POSITION, read_deleted_patterns
from lake.devices.expectation import is_retired, may_be_silent
from lake.devices.registry import ALL_DEVICES, get_registry_version, read_registry, update_registry
from stream_jobs.presence.expectations import Expectations, write_expectations

from .reader import REMOTE_SOURCES, open_stack_lake

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.snapshots.internal_snapshot import InternalSnapshot

_log = logging.getLogger("edgewater.status")

_CACHE_S = 5.0


def change_registry(
    directory: Path, lake: Commits, changes: Mapping[str, Mapping[str, str]], marks: MarksUpdate = NO_MARKS
) -> None:
    """Apply `changes` (device -> key -> value) to the lake of the stack in `directory`, as `update_registry` does."""
    from lake.user_transactions.commit import publish_all

    update_registry(lake, changes, datetime.now(UTC), marks)
    publish_all(lake)  # If another process leads, the change is not visible yet.
    if any("expected" in values for values in changes.values()):
        share_expectations(directory, lake)
        if (source := REMOTE_SOURCES.get(directory)) is not None:
            source.note_registry_change()


def share_expectations(directory: Path, lake: Commits) -> None:
    """Copy the current expectations into the stack's run directory, if it has one. Raise OSError on failure."""
    run_dir = directory / "run"
    if not run_dir.is_dir():
        return
    descriptor = os.open(run_dir, os.O_RDONLY | os.O_CLOEXEC)
    try:
        # With the lock, an older copy cannot replace a newer one.
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        write_expectations(run_dir, _read_expectations(lake.snapshot()))
    finally:
        os.close(descriptor)


class ExpectationsCache:
    """The expectations in the lake of `directory`, which is asked at most every _CACHE_S. Any thread may use it."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lake: Commits | None = None
        self._expectations = Expectations()
        self._version: object = None
        self._valid_until_s = 0.0
        self._is_failing = False
        self._lock = threading.Lock()

    def get(self) -> Expectations:
        """Return the expectations. While the lake cannot be read, the previous ones stay."""
        with self._lock:
            if time.monotonic() >= self._valid_until_s:
                self._valid_until_s = time.monotonic() + _CACHE_S
                self._refresh()
            return self._expectations

    def invalidate(self) -> None:
        with self._lock:
            self._valid_until_s = 0.0

    def _refresh(self) -> None:
        try:
            self._lake = self._lake or open_stack_lake(self._directory, polls=True)
            snapshot = self._lake.snapshot(held=False)
            version = get_registry_version(snapshot), snapshot.progress.get_transaction(*DELETED_PATTERNS_POSITION)
            if version != self._version:
                self._expectations = _read_expectations(snapshot)
                self._version = version
        except (EdgewaterError, OSError) as error:
            if not self._is_failing:
                _log.warning("a device that may be silent counts as a problem without the registry: %s", error)
            self._is_failing = True
        else:
            self._is_failing = False


def _read_expectations(snapshot: InternalSnapshot) -> Expectations:
    entries = read_registry(snapshot)
    expected = {name: not may_be_silent(entry.values) for name, entry in entries.items() if "expected" in entry.values}
    retired_us = {
        name: int(entry.changed_at.timestamp() * 1e6)
        for name, entry in entries.items()
        if is_retired(entry.values) and entry.changed_at is not None
    }
    return Expectations(expected.pop(ALL_DEVICES, True), expected, retired_us, read_deleted_patterns(snapshot))
