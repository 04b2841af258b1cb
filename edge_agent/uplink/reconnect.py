"""Which broker to try next, and when: a balancing strategy, a rest for brokers that failed, back-off with full jitter.

Full jitter: a random part of a pause that doubles, see "Exponential Backoff And Jitter", AWS Architecture Blog, 2015;
so that a thousand agents do not come back in one moment.

An agent that had to leave its broker tries that one again beside the connection it has, at a random moment, and moves
back when the broker takes it: so a broker that was away gets its share again, and a stand-by (weight 0) is left.

**Bounds**: a pause of at most PAUSE_MAX_S; a broker rests for EXCLUDED_S, unless all of them do; one try to go back in
`return_s` at most, rarer while the old broker takes the agent but no bridge answers there.
"""

from __future__ import annotations

import random
from collections.abc import Sequence

from edgewater.protocol.load_balancing import Endpoint, balancer
from edgewater.system.backoff import Backoff

__all__ = ["Reconnect"]

PAUSE_FIRST_S = 0.4
PAUSE_MAX_S = 30.0
EXCLUDED_S = 30.0
RETURN_S = 120.0
_IN_VAIN_MAX = 5


class Reconnect:
    """Choices of one agent among its brokers."""

    def __init__(
        self, endpoints: Sequence[Endpoint], strategy: str, generator: random.Random, return_s: float = RETURN_S
    ) -> None:
        """`return_s`: go back to a broker that failed within so long after it works again; 0: stay."""
        self._balancer = balancer(strategy, endpoints, generator)
        self._backoff = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S, jitter=1.0, generator=generator)
        self._returns = Backoff(return_s, return_s * 2**_IN_VAIN_MAX, jitter=0.75, generator=generator)
        self._return_s = return_s
        self._excluded_until_s: dict[str, float] = {}
        self._home = ""
        self._returns_in_vain = 0
        self._return_at_s: float | None = None
        self.several = len(endpoints) > 1
        self.next_at_s = 0.0

    def choose(self, now_s: float) -> str:
        """The URL to connect to now."""
        excluded = {url for url, until_s in self._excluded_until_s.items() if until_s > now_s}
        return self._balancer.pick(excluded).url

    def failed(self, url: str, now_s: float) -> None:
        """The connection to `url` failed or ended; the next try is not before `next_at_s`."""
        self._excluded_until_s[url] = now_s + EXCLUDED_S
        self.next_at_s = now_s + self._backoff.next_s()
        self._return_at_s = None
        self._home = self._home or url

    def succeeded(self, url: str, now_s: float) -> None:
        """A bridge answered through `url`."""
        self._backoff.reset()
        self._excluded_until_s.pop(url, None)
        if url == self._home:
            self._home, self._returns_in_vain, self._return_at_s = "", 0, None
        elif self._home:
            self._plan_return(now_s)

    # Going back

    def _plan_return(self, now_s: float) -> None:
        self._return_at_s = now_s + self._returns.after_s(self._returns_in_vain + 1) if self._return_s else None

    def return_to(self, now_s: float) -> str:
        """The broker to try beside the one in use, once for each time that is due; empty: none now."""
        if self._return_at_s is None or now_s < self._return_at_s:
            return ""
        self._return_at_s = None
        return self._home

    def return_failed(self, now_s: float) -> None:
        """It cannot be reached yet."""
        self._plan_return(now_s)

    def returned(self) -> None:
        """It took the agent; what counts is whether a bridge answers there (`succeeded`)."""
        self._returns_in_vain += 1
