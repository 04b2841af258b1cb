"""Choose which broker to connect to and when, using a balancing strategy, a cool-down for failed brokers and backoff.

The backoff is exponential with full jitter, so that a thousand agents do not reconnect at the same instant. See
"Exponential Backoff And Jitter", AWS Architecture Blog, 2015.

After a failover, the agent tries its original broker again at a random time, next to its active connection, and fails
back if that broker accepts it. So a recovered broker gets its share again, and a standby (weight 0) is vacated.

Limits: the backoff is at most BACKOFF_MAX_S. A failed broker is excluded for EXCLUDED_S, unless all brokers are. A
failback is tried about once per `return_s`, and less often while the original broker accepts connections but no bridge
responds there.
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
    """Chooses among the brokers of one agent."""

    def __init__(
        self, endpoints: Sequence[Endpoint], strategy: str, generator: random.Random, return_s: float = RETURN_S
    ) -> None:
        """Fail back to a broker within `return_s` after it recovers. With 0, never fail back."""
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
        """Return the URL to connect to now."""
        excluded = {url for url, until_s in self._excluded_until_s.items() if until_s > now_s}
        return self._balancer.pick(excluded).url

    def failed(self, url: str, now_s: float) -> None:
        """Record that the connection to `url` failed or ended, and set `next_at_s` for the next attempt."""
        self._excluded_until_s[url] = now_s + EXCLUDED_S
        self.next_at_s = now_s + self._backoff.next_s()
        self._return_at_s = None
        self._home = self._home or url

    def succeeded(self, url: str, now_s: float) -> None:
        """Record that a bridge has responded through `url`."""
        self._backoff.reset()
        self._excluded_until_s.pop(url, None)
        if url == self._home:
            self._home = ""
            self._returns_in_vain = 0
            self._return_at_s = None
        elif self._home:
            self._plan_return(now_s)

    # Failback

    def _plan_return(self, now_s: float) -> None:
        self._return_at_s = now_s + self._returns.after_s(self._returns_in_vain + 1) if self._return_s else None

    def return_to(self, now_s: float) -> str:
        """Return the URL to fail back to, once for each scheduled attempt, or an empty string if none is due."""
        if self._return_at_s is None or now_s < self._return_at_s:
            return ""
        self._return_at_s = None
        return self._home

    def return_failed(self, now_s: float) -> None:
        """Schedule another attempt, because the original broker is still unreachable."""
        self._plan_return(now_s)

    def returned(self) -> None:
        """Record that the original broker accepted the connection. Only `record_success()` confirms the failback."""
        self._returns_in_vain += 1
