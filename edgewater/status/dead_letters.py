"""The dead letters in the lake, as the default worker reports them."""

from __future__ import annotations

from typing import TypedDict

from .base import Count

RECENT_DAYS = 7


class DeadLetterGroup(TypedDict):
    """The dead letters of a `job` or of a `mapping`. If both names are empty, these are all the others.

    Attributes:
        recent: The number of those that are at most RECENT_DAYS old.
        has_batches: Whether any is a batch from the log, which a replay can process.
        has_devices: Whether any is from a known device.
        reason: The reason of the latest, on one line.
    """

    job: str
    mapping: str
    recent: Count
    older: Count
    has_batches: bool
    has_devices: bool
    reason: str


class DeadLetterCounts(TypedDict):
    """The groups as of a transaction."""

    transaction: Count
    groups: list[DeadLetterGroup]
