"""Warn of the keys of the device registry that name their reading by a pattern, which the registry takes literally."""

from __future__ import annotations

from collections.abc import Mapping

from lake.snapshots.internal_snapshot import InternalSnapshot

from .checker import find_literal_patterns
from .references import Kind, Reference

__all__ = ["describe_pattern_keys"]


def describe_pattern_keys(snapshot: InternalSnapshot, changes: Mapping[str, Mapping[str, str]]) -> list[str]:
    """Return the warnings about `changes` (device -> key -> value). Clearing such a key gets none."""
    keys = {key for values in changes.values() for key, value in values.items() if value}
    readings = sorted({key.rpartition(".")[0] for key in keys})
    references = [Reference("the change", Kind.ANY_READING, reading) for reading in readings]
    return [str(warning) for warning in find_literal_patterns(snapshot, references)]
