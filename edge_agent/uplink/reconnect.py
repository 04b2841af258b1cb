"""Choose which broker to connect to and when, using a balancing strategy, a cool-down for failed brokers and backoff.

The backoff is exponential with full jitter, so that a thousand agents do not reconnect at the same instant. See
"Exponential Backoff And Jitter", AWS Architecture Blog, 2015.

After a failover, the agent tries its original broker again at a random time, next to its active connection, and fails
back if that broker accepts it. So a recovered broker gets its share again, and a standby (weight 0) is vacated.

An agent that has joined a cluster by a line has one broker of its own, and standbys that can change while it runs. It
tries the broker whose last failure is the oldest, and its own before others that have not failed. So each broker gets
its turn, however long the attempts at dead ones take.

Limits: the backoff is at most BACKOFF_MAX_S. On a metered link, each rejected handshake costs several kB, so after
those it grows to the send interval, or to REJECTED_BACKOFF_MAX_S. A failed broker is excluded for EXCLUDED_S, unless
all brokers are. A failback is tried about once per `return_s`, and less often while the original broker accepts
connections but no bridge responds there.
"""

from __future__ import annotations

import math
import random
from collections.abc import Sequence

from edgewater.protocol.load_balancing import Endpoint, create_balancer
from edgewater.system.backoff import Backoff

BACKOFF_FIRST_S = 0.4
BACKOFF_MAX_S = 30.0
REJECTED_BACKOFF_MAX_S = 3600.0
EXCLUDED_S = 30.0
FAILBACK_S = 120.0
_FAILBACK_DOUBLINGS_MAX = 5


class ReconnectPolicy:
    """Chooses among the brokers of one agent."""

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        strategy: str,
        generator: random.Random,
        return_s: float = FAILBACK_S,
        send_interval_s: float = 0.0,
    ) -> None:
        """Fail back to a broker within `return_s` after it recovers. With 0, never fail back."""
        self._balancer = create_balancer(strategy, endpoints, generator)
        self._own_urls = tuple(endpoint.url for endpoint in endpoints)
        self._standby_urls: tuple[str, ...] = ()
        self._generator = generator

        self._backoff = Backoff(BACKOFF_FIRST_S, BACKOFF_MAX_S, jitter=1.0, generator=generator)
        self._rejected_backoff = self._backoff
        if send_interval_s > BACKOFF_MAX_S:
            longest_s = min(send_interval_s, REJECTED_BACKOFF_MAX_S)
            self._rejected_backoff = Backoff(BACKOFF_FIRST_S, longest_s, jitter=0.5, generator=generator)

        self._failback_backoff = Backoff(
            return_s, return_s * 2**_FAILBACK_DOUBLINGS_MAX, jitter=0.75, generator=generator
        )
        self._failback_s = return_s

        self._excluded_until_s: dict[str, float] = {}
        self._original_url = ""
        self._unconfirmed_failbacks = 0
        self._failback_at_s: float | None = None
        self._working_url = ""
        """The broker through which a bridge has responded since the last failure."""
        self.next_at_s = 0.0

    def set_standbys(self, urls: Sequence[str]) -> None:
        """Replace the standbys. Any thread may call this."""
        # They are shuffled so that the agents of a lost host spread over the others.
        self._standby_urls = tuple(self._generator.sample(urls, len(urls)))

    @property
    def has_standbys(self) -> bool:
        return bool(self._standby_urls)

    @property
    def has_several_brokers(self) -> bool:
        return len(self._own_urls) > 1 or self.has_standbys

    def is_listed(self, url: str) -> bool:
        """Return False for a standby that has been removed."""
        return url in self._own_urls or url in self._standby_urls

    def choose(self, now_s: float) -> str:
        """Return the URL to connect to now."""
        if standby_urls := self._standby_urls:
            return min((*self._own_urls, *standby_urls), key=lambda url: self._excluded_until_s.get(url, -math.inf))

        excluded = {url for url, until_s in self._excluded_until_s.items() if until_s > now_s}
        return self._balancer.pick(excluded).url

    def record_failure(self, url: str, now_s: float, *, was_rejected: bool = False, may_be_alive: bool = False) -> None:
        """Record that the connection to `url` failed or ended, and set `next_at_s` for the next attempt.

        With `may_be_alive`, a broker that has just worked gets one more attempt before a standby is used.
        """
        if not (may_be_alive and self.has_standbys and url == self._working_url):
            self._excluded_until_s[url] = now_s + EXCLUDED_S
        self._working_url = ""

        backoff = self._rejected_backoff if was_rejected else self._backoff
        self.next_at_s = now_s + backoff.next_s()
        self._failback_at_s = None
        self._original_url = self._original_url or url

    def record_success(self, url: str, now_s: float) -> None:
        """Record that a bridge has responded through `url`."""
        self._working_url = url
        self._backoff.reset()
        self._rejected_backoff.reset()
        self._excluded_until_s.pop(url, None)
        if url == self._original_url:
            self._original_url = ""
            self._unconfirmed_failbacks = 0
            self._failback_at_s = None
        elif self._original_url:
            self._schedule_failback(now_s)

    # Failback

    def _schedule_failback(self, now_s: float) -> None:
        if self._failback_s:
            self._failback_at_s = now_s + self._failback_backoff.after_s(self._unconfirmed_failbacks + 1)
        else:
            self._failback_at_s = None

    def pop_due_failback(self, now_s: float) -> str:
        """Return the URL to fail back to, once for each scheduled attempt, or an empty string if none is due."""
        if self._failback_at_s is None or now_s < self._failback_at_s:
            return ""
        self._failback_at_s = None
        return self._original_url

    def on_failback_failed(self, now_s: float) -> None:
        """Schedule another attempt, because the original broker is still unreachable."""
        self._schedule_failback(now_s)

    def on_failback_connected(self) -> None:
        """Record that the original broker accepted the connection. Only `record_success()` confirms the failback."""
        self._unconfirmed_failbacks += 1
