"""Measure from the stored hours how many readings a minute has, and so what storing the minutes gains and costs.

Limits: a measurement reads one column of all stored hours. It is repeated only after they have changed, and takes at
most a hundredth of the time.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from lake.maintenance.file_replacement import MaintenanceContext
from lake.tables.schema import STORED_HOURS

if TYPE_CHECKING:
    from lake.commits import Commits

INTERVAL_S = 300.0

_DENSE_READINGS_PER_MINUTE = 4
_BYTES_PER_READING_MAX = 10
_BYTES_PER_MINUTE_MAX = 40
_TIME_SHARE = 0.01
_PAUSE_S_MAX = 86_400.0
_SQL = f"""SELECT coalesce(sum("count"), 0)::BIGINT AS readings,
    coalesce(sum(least("count", 60)), 0)::BIGINT AS minutes FROM {STORED_HOURS}"""  # noqa: S608 - a constant


@dataclass(frozen=True, slots=True)
class Density:
    """The readings in the stored hours, and the most minutes that they can lie in. Both are 0 without such hours."""

    readings: int = 0
    minutes: int = 0

    @property
    def is_dense(self) -> bool:
        """Whether the table would have far fewer rows. One fast sensor does not make a slow fleet dense."""
        return self.minutes > 0 and self.readings >= _DENSE_READINGS_PER_MINUTE * self.minutes

    def estimate_bytes(self, readings: int) -> int:
        """Return the space that the minutes of this many readings may take."""
        most_bytes = readings * _BYTES_PER_READING_MAX
        if not self.readings:
            return most_bytes
        return min(most_bytes, readings * self.minutes * _BYTES_PER_MINUTE_MAX // self.readings)


class DensityWatch:
    """Keeps the last measurement. It is not thread-safe."""

    def __init__(self, context: MaintenanceContext, lake: Commits) -> None:
        self._context = context
        self._lake = lake
        self._density = Density()
        self._version: int | None = None
        self._due_s = float("-inf")

    def measure(self) -> Density:
        """Return the density, and measure it again if that is due. May raise RejectError or RetryError."""
        clock = self._context.clock
        started_s = clock.monotonic_s()
        hours = self._context.tables.get_table(STORED_HOURS)
        if hours is None or hours.version == self._version or started_s < self._due_s:
            return self._density

        snapshot = self._lake.snapshot(held=False, merged=False)
        progress = snapshot.progress.read_progress(STORED_HOURS)
        if progress is None or progress.invalid:
            return self._density  # The hours that are stored so far may be those of only the fast devices.

        # These load DuckDB, which a small lake does not need.
        from lake.query.connection_cache import close_cached_databases
        from lake.query.engine import QueryLimits, run_query

        limits = QueryLimits(memory_bytes=self._context.policy.memory_bytes, threads=1)
        try:
            (sums,) = run_query([snapshot.relation(STORED_HOURS)], _SQL, None, limits).dicts()
        finally:
            close_cached_databases()  # They would keep their memory for an hour.
            pause_s = min((clock.monotonic_s() - started_s) / _TIME_SHARE, _PAUSE_S_MAX)
            self._due_s = started_s + max(INTERVAL_S, pause_s)

        self._density = Density(sums["readings"], sums["minutes"])
        self._version = hours.version
        return self._density
