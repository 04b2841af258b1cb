"""How far a lake is: what is committed, and what of it readers see."""

from __future__ import annotations

from dataclasses import dataclass

from lake.transaction_log.log_state import LogState

__all__ = ["Progress", "progress_of"]


@dataclass(frozen=True, slots=True)
class Progress:
    """How far a lake is: its last decided transaction and when that was, the last published one, how many decided ones
    wait to be published, and the (job, partition) that have a chain."""

    transaction: int
    transaction_at_us: int | None
    published: int
    waiting: int
    chains: tuple[tuple[str, int], ...]


def progress_of(log_state: LogState) -> Progress:
    """How far the lake of `log_state` is."""
    last = log_state.pending[max(log_state.pending)] if log_state.pending else None
    at_us = last.at_us if last else log_state.published.at_us if log_state.published else None
    number = last.number if last else log_state.published_through
    return Progress(number, at_us, log_state.published_through, len(log_state.pending), tuple(sorted(log_state.chains)))
