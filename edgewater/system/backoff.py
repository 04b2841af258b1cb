"""Exponential backoff with optional jitter."""

from __future__ import annotations

import random

_DOUBLINGS_MAX = 64


class Backoff:
    """Delays that start at `first_s` and double with each consecutive failure, up to `longest_s`.

    `jitter` is the fraction of each delay that is random, so that clients that failed together do not retry together.
    With 1 the delay can be anything down to 0 ("full jitter"); with 0.5 it is at least half. Pass `generator` to make
    the delays repeatable.
    """

    def __init__(
        self, first_s: float, longest_s: float, *, jitter: float = 0.0, generator: random.Random | None = None
    ) -> None:
        self._first_s = first_s
        self._longest_s = longest_s
        self._jitter = jitter
        self._generator = generator
        self._failures = 0

    def after_s(self, failures: int) -> float:
        """Return the delay after `failures` consecutive failures (at least 1), for callers that count them."""
        delay_s = min(self._longest_s, self._first_s * 2.0 ** min(failures - 1, _DOUBLINGS_MAX))
        if not self._jitter:
            return delay_s
        return (self._generator or random).uniform(delay_s * (1 - self._jitter), delay_s)

    def next_s(self) -> float:
        """Record one more failure and return the delay."""
        self._failures += 1
        return self.after_s(self._failures)

    def reset(self) -> None:
        """Record a success, so that the next delay is `first_s` again."""
        self._failures = 0
