"""How long to wait before the next try: a pause that doubles with each failure in a row, partly random if wanted."""

from __future__ import annotations

import random

__all__ = ["Backoff"]

_DOUBLINGS_MAX = 64


class Backoff:
    """Pauses of `first_s`, twice that, and so on up to `longest_s`.

    `jitter` is the part of each pause that is random, so that many who failed together do not come back together:
    with 1 it is anything from 0 ("full jitter"), with 0.5 at least half of it. `generator` makes it repeatable.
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
        """The pause after so many failures in a row, 1 or more, for those who count themselves."""
        pause_s = min(self._longest_s, self._first_s * 2.0 ** min(failures - 1, _DOUBLINGS_MAX))
        if not self._jitter:
            return pause_s
        return (self._generator or random).uniform(pause_s * (1 - self._jitter), pause_s)

    def next_s(self) -> float:
        """The pause after one more failure."""
        self._failures += 1
        return self.after_s(self._failures)

    def reset(self) -> None:
        """It went well: the next pause is a first one again."""
        self._failures = 0
