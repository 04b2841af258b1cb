"""Share the queries of a range's readings among the panels of a refresh, and among refreshes once the range has ended.

An answer is kept under the devices that it is about, which have been chosen from those that the viewer may see. So it
never has another customer's devices. Labels, units and current values are added to it at each refresh.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any

from edgewater.errors import EdgewaterError
from edgewater.protocol.streams import MINUTES, READINGS, READINGS_TEXT
from edgewater_server.console.reading_kinds.counters import query_use
from edgewater_server.console.reading_kinds.macro_input import Reading, Series
from edgewater_server.console.reading_kinds.periods import Period
from lake.devices.reading_settings import CounterRestarts
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.schema import STORED_HOURS
from lake.views.period_cache import NeededRows, find_answer, keep_answer, query_if_period_changed

NUMBER_TABLES = (READINGS, MINUTES, STORED_HOURS)
STATE_TABLES = (READINGS, MINUTES, READINGS_TEXT)

_Use = dict[str, Any]


class Histories:
    """Runs the queries of one refresh about `period`, unless their answers are known."""

    def __init__(self, snapshot: InternalSnapshot, period: Period) -> None:
        self._snapshot = snapshot
        self._period = period
        self._uses: dict[tuple[Reading, str], _Use] = {}
        self._errors: dict[Hashable, EdgewaterError] = {}

    def reuse[T](
        self, key: Hashable, query: Callable[[], T], tables: tuple[str, ...], devices: Iterable[str], lookback_s: float
    ) -> T:
        """Return the result of `query`, which reads the rows of `devices` in the period and in `lookback_s` before it.

        `key` must have all else on which the result depends.
        """
        period = self._period
        if period.is_open:
            return query()

        needed = NeededRows(tables, tuple(sorted(set(devices))), period.start_s - lookback_s, period.end_s)
        return query_if_period_changed(self._snapshot, (key, period), needed, query)

    def query_use(self, counters: Mapping[Reading, CounterRestarts | None], width: str) -> dict[Reading, _Use]:
        """Return the use of counters with these declarations, as `counters.query_use()` describes it."""
        unknown = {}
        for reading, restarts in counters.items():
            if (reading, width) in self._uses:
                continue
            if cached_uses := find_answer(self._snapshot, self._make_use_key(reading, restarts, width)):
                self._uses[reading, width] = cached_uses
            else:
                unknown[reading] = restarts

        if unknown:
            self._fetch_uses(unknown, width)
        return {reading: self._uses[reading, width] for reading in counters}

    def _fetch_uses(self, counters: Mapping[Reading, CounterRestarts | None], width: str) -> None:
        # A query that has run out of time for the bars would only do so again for their totals.
        query_key = frozenset(counters), width
        if query_key in self._errors:
            raise self._errors[query_key]
        try:
            uses = query_use(self._snapshot, Series(list(counters), restarts=counters), self._period, width)
        except EdgewaterError as error:
            self._errors[query_key] = error
            raise

        for reading, use in uses.items():
            device, _ = reading
            needed = NeededRows(NUMBER_TABLES, (device,), *use.pop("needed"))
            self._uses[reading, width] = use
            if not self._period.is_open:
                keep_answer(self._snapshot, self._make_use_key(reading, counters[reading], width), needed, use)

    def _make_use_key(self, reading: Reading, restarts: CounterRestarts | None, width: str) -> Hashable:
        return "use", reading, restarts, width, self._period
