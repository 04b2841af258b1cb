"""Summarize which transactions are committed and which of them are visible to readers."""

from __future__ import annotations

from dataclasses import dataclass

from lake.transaction_log.log_state import LogState

__all__ = ["LakeProgress", "summarize_progress"]


@dataclass(frozen=True, slots=True)
class LakeProgress:
    """The last committed transaction and its time, and the last published one.

    `waiting` is the number of commits that are not published yet. `chains` lists each (job, partition) that has a
    consumer position.
    """

    transaction: int
    transaction_at_us: int | None
    published: int
    waiting: int
    chains: tuple[tuple[str, int], ...]


def summarize_progress(log_state: LogState) -> LakeProgress:
    last = log_state.pending[max(log_state.pending)] if log_state.pending else None
    if last:
        at_us = last.at_us
    elif log_state.published:
        at_us = log_state.published.at_us
    else:
        at_us = None
    number = last.number if last else log_state.published_through
    return LakeProgress(
        number, at_us, log_state.published_through, len(log_state.pending), tuple(sorted(log_state.chains))
    )
