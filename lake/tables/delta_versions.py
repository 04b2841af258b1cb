"""Divide a table's transactions into Delta versions, so that a stream over the table gets each appended row once.

Spark's stream reads the files that a version adds with `dataChange`. With `skipChangeCommits`, it skips every version
that removes a file with `dataChange`. So appends share a version neither with a deletion nor with their compaction.

Guarantees: a transaction is never divided, so each version is a state that the table really had.

Limits: a stream misses the rows of a transaction that also deletes from the table, and cannot follow a change of types.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum, auto

from lake.transaction_log.records import Column, File, RemovedFile, TableChange


class _Effect(Enum):
    APPENDS = auto()
    DELETES = auto()
    MOVES = auto()


@dataclass(frozen=True, slots=True)
class PlannedVersion:
    """The actions of one Delta version, after which the table has every transaction up to `through` and no later one.

    `moved` are the paths whose rows only move between files.
    """

    adds: list[File]
    removes: list[RemovedFile]
    moved: set[str]
    through: int


def plan_versions(schema: tuple[Column, ...], changes: Mapping[int, TableChange], through: int) -> list[PlannedVersion]:
    """Return a version for each run of `changes` with the same effect. `schema` has the columns after all of them.

    `changes` are ordered by their transaction numbers, and are all that the table lacks up to `through`.
    """
    file_changes = {number: change for number, change in changes.items() if change.adds or change.removes}
    if not file_changes:
        return []
    if any(_has_other_types(change, schema) for change in changes.values()):
        # A version in between would list files whose types are not the table's.
        return [merge_changes(file_changes.values(), through)]

    versions = []
    run: list[TableChange] = []
    last_number = 0
    for number, change in file_changes.items():
        if run and _classify_change(change) is not _classify_change(run[-1]):
            versions.append(merge_changes(run, last_number))
            run = []
        run.append(change)
        last_number = number
    return [*versions, merge_changes(run, through)]


def merge_changes(changes: Iterable[TableChange], through: int) -> PlannedVersion:
    """Return one version with the net effect of `changes`. A file that is added and later removed is left out."""
    adds: dict[str, File] = {}
    removes: dict[str, RemovedFile] = {}
    moved: set[str] = set()
    for change in changes:
        for removed in change.removes:
            if adds.pop(removed.path, None) is None:
                removes[removed.path] = removed
        adds.update((file.path, file) for file in change.adds)

        if not change.data_change:
            moved.update(file.path for file in change.adds)
            moved.update(file.path for file in change.removes)
    return PlannedVersion(list(adds.values()), list(removes.values()), moved, through)


def _classify_change(change: TableChange) -> _Effect:
    if not change.data_change:
        return _Effect.MOVES
    return _Effect.DELETES if change.removes else _Effect.APPENDS


def _has_other_types(change: TableChange, schema: tuple[Column, ...]) -> bool:
    return change.schema is not None and not set(change.schema) <= set(schema)
