"""Change the device registry, and pass its field `expected` on to the stack's bridges and mappings."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from lake.devices.expectation import is_retired, may_be_silent
from lake.devices.registry import ALL_DEVICES, RegistryEntry, read_registry, update_registry
from stream_jobs.presence.expectations import Expectations, write_expectations

if TYPE_CHECKING:
    from lake.commits import Commits

__all__ = ["change_registry", "share_expectations"]


def change_registry(directory: Path, lake: Commits, changes: Mapping[str, Mapping[str, str]]) -> None:
    """Apply `changes` (device -> key -> value) to the lake of the stack in `directory`, as `update_registry` does."""
    update_registry(lake, changes, datetime.now(UTC))
    if any("expected" in values for values in changes.values()):
        share_expectations(directory, lake)


def share_expectations(directory: Path, lake: Commits) -> None:
    """Copy the current expectations into the stack's run directory, if it has one. Raise OSError on failure."""
    run_dir = directory / "run"
    if not run_dir.is_dir():
        return
    descriptor = os.open(run_dir, os.O_RDONLY | os.O_CLOEXEC)
    try:
        # With the lock, an older copy cannot replace a newer one.
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        write_expectations(run_dir, _list_expectations(read_registry(lake.snapshot())))
    finally:
        os.close(descriptor)


def _list_expectations(entries: Mapping[str, RegistryEntry]) -> Expectations:
    expected = {name: not may_be_silent(entry.values) for name, entry in entries.items() if "expected" in entry.values}
    retired_us = {
        name: int(entry.changed_at.timestamp() * 1e6)
        for name, entry in entries.items()
        if is_retired(entry.values) and entry.changed_at is not None
    }
    return Expectations(expected.pop(ALL_DEVICES, True), expected, retired_us)
