"""Batches of functions on their way into the spool: those that come together share a commit.

A function is answered for its batch after the commit, and goes on meanwhile. With `commit_interval_s` a commit waits
for that time since the last one, unless a function has MANY batches of a stream waiting and would soon stand still.
What a full spool has no room for waits for the next try."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from edge_agent.clock.correction import ClockKeeper
from edge_agent.functions.child_main import UNANSWERED_MAX
from edge_agent.spool.spool import NewBatch, Spool
from edgewater.errors import EdgewaterError, RetryError
from edgewater.system import tracing

from .problems import Problems
from .send_window import Uplink

__all__ = ["Answer", "Intake", "Submitted"]

MANY = UNANSWERED_MAX - 2
"""More than a function flushes in a second by default, and few enough for it to work on while they are synced."""
_RETRY_S = 0.25


@dataclass(frozen=True, slots=True)
class Submitted:
    """A batch on its way into the spool; `token` comes back with the answer."""

    token: Any
    batch: NewBatch
    began_ns: int = field(default_factory=tracing.begin)


Answer: TypeAlias = Callable[[Any, str], None]
"""(token, why it was refused for good or nothing); called in the sender's thread."""


class Intake:
    """Of one spool, for the sender's thread."""

    def __init__(
        self, spool: Spool, uplink: Uplink, problems: Problems, answer: Answer, commit_interval_s: float
    ) -> None:
        self._spool = spool
        self._uplink = uplink
        self._problems = problems
        self._answer = answer
        self.commit_interval_s = commit_interval_s
        self.waiting: list[Submitted] = []
        self.settled = 0
        """Batches answered for."""
        self._retry_at_s = 0.0
        self._commit_at_s = 0.0

    @property
    def due_at_s(self) -> float | None:
        """When to call `turn`; None while nothing waits."""
        return max(self._retry_at_s, self._commit_at_s) if self.waiting else None

    def hurry(self) -> None:
        """Commit at once from now on."""
        self.commit_interval_s = self._commit_at_s = 0.0

    def turn(self, keeper: ClockKeeper | None, now_s: float) -> None:
        """Append what waits, when it is time. `keeper`: while the clock is not set."""
        if self.waiting and now_s >= self._retry_at_s and (now_s >= self._commit_at_s or self._holds_up_a_function()):
            self._append(keeper, now_s)

    def _holds_up_a_function(self) -> bool:
        whose = Counter((submitted.batch.function, submitted.batch.stream) for submitted in self.waiting)
        return max(whose.values()) >= MANY

    def _append(self, keeper: ClockKeeper | None, now_s: float) -> None:
        batches, self.waiting = self.waiting, []
        self._commit_at_s = now_s + self.commit_interval_s
        self._spool.protect(self._uplink.positions)
        new = [submitted.batch for submitted in batches]
        try:
            if keeper is not None:
                new = [keeper.stamped(batch) for batch in new]
            answers = self._spool.append(new)
        except RetryError as error:
            self._again(batches, error, now_s)
            return
        for submitted, answer in zip(batches, answers, strict=True):
            if isinstance(answer, RetryError):
                self._again([submitted], answer, now_s)
            elif isinstance(answer, EdgewaterError):
                self._settle(submitted, str(answer))
            else:
                self._uplink.appended(answer.epoch, answer.priority, answer.seq)
                place = self._spool.device, answer.epoch, answer.seq
                tracing.record("agent", "accept", submitted.began_ns, place, function=submitted.batch.function)
                self._settle(submitted, "")
        if not self.waiting:
            self._problems.clear("append")

    def _settle(self, submitted: Submitted, refused: str) -> None:
        self.settled += 1
        self._answer(submitted.token, refused)

    def _again(self, batches: list[Submitted], error: RetryError, now_s: float) -> None:
        self.waiting += batches
        self._retry_at_s = now_s + _RETRY_S
        self._problems.note("append", str(error))
