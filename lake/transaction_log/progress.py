"""Summarize which transactions are committed and which of them are visible to readers."""

from dataclasses import dataclass

from lake.transaction_log.log_state import LogState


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
    number = log_state.published_through
    at_us = None
    if log_state.pending:
        number = max(log_state.pending)
        at_us = log_state.pending[number].at_us
    elif log_state.published:
        at_us = log_state.published.at_us

    return LakeProgress(
        transaction=number,
        transaction_at_us=at_us,
        published=log_state.published_through,
        waiting=len(log_state.pending),
        chains=tuple(sorted(log_state.chains)),
    )
