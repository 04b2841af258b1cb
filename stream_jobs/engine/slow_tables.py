"""Remember which SQL tables have taken long, so that a second engine refreshes them and the others need not wait.

Limits: a table is known to be slow only after one attempt, which is repeated after a restart or an edit of its query.
Slow tables wait for each other.
"""

from edgewater.system.clock import Clock
from lake.snapshots.catalog import CatalogEntry

SLOW_S = 10.0
REMEMBERED_S_MIN = 3600.0
_REMEMBERED_TURNS = 100
"""A costly table gets a tenth of the time, so it is remembered for about ten more attempts."""


class SlowTables:
    """The tables that have lately had a turn of at least `slow_s`. Two threads may share it."""

    def __init__(self, clock: Clock, slow_s: float = SLOW_S) -> None:
        self._clock = clock
        self._slow_s = slow_s
        self._until_s: dict[tuple[str, str], float] = {}

    def __contains__(self, entry: CatalogEntry) -> bool:
        return self._clock.monotonic_s() < self._until_s.get((entry.name, entry.query), float("-inf"))

    def __bool__(self) -> bool:
        return self._clock.monotonic_s() < max([*self._until_s.values()], default=float("-inf"))

    def record(self, entry: CatalogEntry, duration_s: float) -> None:
        """Note how long a turn of a table has taken."""
        if duration_s >= self._slow_s:
            remembered_s = max(REMEMBERED_S_MIN, _REMEMBERED_TURNS * duration_s)
            self._until_s[entry.name, entry.query] = self._clock.monotonic_s() + remembered_s
