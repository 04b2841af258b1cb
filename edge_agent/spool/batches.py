"""A batch before and after the spool has accepted it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from edgewater import limits


@dataclass(frozen=True, slots=True)
class NewBatch:
    """A batch that has no seq yet. Priority 0 is the highest, and PRIORITIES - 1 is the lowest.

    `followers` are batches of the same priority that are appended directly after this one, atomically with it.
    `properties` are written in the same transaction, and a value of None deletes one. They let the producer record its
    progress for crash recovery, and nothing else reads them.
    """

    stream: str
    rows: int
    body: bytes
    function: str = ""
    function_version: bytes = bytes(limits.FUNCTION_VERSION_BYTES)
    priority: int = 1
    trace: bytes = b""
    followers: tuple[NewBatch, ...] = ()
    properties: Mapping[str, str | None] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class SpoolPosition:
    """The position of an accepted batch. With followers, `seq` is that of the last batch and `bytes` is their total."""

    epoch: int
    seq: int
    priority: int
    bytes: int
