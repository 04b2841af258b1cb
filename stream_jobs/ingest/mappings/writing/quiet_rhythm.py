"""Hold the few rows of a quiet site until its next beat, because each flush syncs the outbox and the log.

Only messages of the broker of `up` are held. It has acknowledged them already, so no sender waits. Beats are BEAT_S
apart, and a message after a longer pause waits only for the ordinary flush. Workers count the time that a batch was
held as part of their own wait (see `micro_batch_schedule.py`).

Guarantees: a row is held for at most HOLD_S_MAX from its arrival at the broker. A value that may start or end an alarm,
or that confirms a control, is flushed at once, unless such a flush has been less than an ordinary interval ago.
Nothing is held while the worker reports a job whose `final=` is so short that a held row could be late.

Limits: nothing is held once QUIET_BYTES have arrived since the last flush, nor until the flush after that. So the end
of a burst does not wait. Values are not compared with the thresholds meanwhile.
"""

import math
from collections.abc import Iterable, Sequence
from pathlib import Path

from edgewater.limits import KIB
from edgewater.protocol.sibling_columns import OddCell
from edgewater.system.clock import Clock
from stream_jobs.ingest.mappings.decoding.decoded_items import DecodedItem, UniformItems
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.threshold_watch import ThresholdWatch, name_column

from .job_needs import read_catalog
from .mapped_batch import MESSAGE_BYTES

BEAT_S = 2.0
"""Held rows are in the log within this time of their arrival."""
HOLD_S_MAX = 1.8
"""The rest of a beat is for the syncs of the outbox and the log."""
QUIET_BYTES = 32 * KIB
"""Held messages stay in the broker's journal, and this is half of the smallest one."""
_ORDINARY_WAIT_S = 0.75
"""Rows may wait this long without being held: for the broker's sync, and for the ordinary flush."""
_FINAL_S_MIN = BEAT_S + 1
_CATALOG_INTERVAL_S = 5.0


class QuietRhythm:
    """Follows the runs of journaled sessions. Call `start_run()`, then `watch_*()` for its items, then `end_run()`."""

    def __init__(self, settings: MappingSettings, clock: Clock) -> None:
        self.is_enabled = not settings.flush_interval_s and bool(settings.run_dir)
        self._interval_s = settings.ordinary_flush_interval_s
        self._clock = clock
        self._thresholds = ThresholdWatch(Path(settings.run_dir))
        self._has_thresholds = False
        self._run_dir = settings.run_dir
        self._has_short_final = False
        self._catalog_due_s = -math.inf

        self._bytes = 0
        self._arrived_s = math.inf
        """When the oldest message whose rows wait has reached the broker."""
        self._is_urgent = False
        self._next_beat_s = -math.inf
        self._next_urgent_flush_s = -math.inf
        self._follows_burst = False

    @property
    def _is_quiet(self) -> bool:
        return self.is_enabled and not self._has_short_final and self._bytes < QUIET_BYTES

    def _read_catalog_if_due(self) -> None:
        if self.is_enabled and (now_s := self._clock.monotonic_s()) >= self._catalog_due_s:
            self._catalog_due_s = now_s + _CATALOG_INTERVAL_S
            if catalog := read_catalog(self._run_dir):
                self._has_short_final = catalog.get("shortest_final_s", math.inf) < _FINAL_S_MIN

    # Messages

    def start_run(self, payloads: Sequence[bytes]) -> None:
        self._read_catalog_if_due()
        if not self._is_quiet:
            return
        if not self._bytes:
            self._has_thresholds = self._thresholds.reload()
        self._bytes += sum(map(len, payloads)) + MESSAGE_BYTES * len(payloads)

    def end_run(self, arrived_us: int, *, has_rows: bool) -> None:
        """`arrived_us` is when the run's first message has reached the broker."""
        if has_rows:
            age_s = max(0.0, (self._clock.time_us() - arrived_us) / 1e6)
            self._arrived_s = min(self._arrived_s, self._clock.monotonic_s() - age_s)
        elif self._arrived_s == math.inf:
            self._bytes = 0  # Messages without rows count only while their acknowledgements wait behind held ones.

    def watch_items(self, mapping: Mapping, items: Iterable[DecodedItem]) -> None:
        if not (self._has_thresholds and self._is_quiet):
            return
        for item in items:
            # A value such as "on" is stored as both a text and a number, and only the number is followed.
            for name, value in {**item.texts, **item.readings}.items():
                self._watch_value(item.device, name, item.time_us, value)
            if item.row:
                for rule, cell in zip(mapping.rules[0].columns, item.row, strict=True):
                    cell_value = cell.value if isinstance(cell, OddCell) else cell
                    self._watch_value(item.device, name_column(mapping.stream, rule.name), item.time_us, cell_value)

    def watch_uniform(self, items: UniformItems) -> None:
        if not (self._has_thresholds and self._is_quiet):
            return
        columns: dict[str, Sequence[float | str]] = {**items.texts, **items.readings}
        for column, values in columns.items():
            names = items.names or [column] * len(values)
            for device, name, at_us, value in zip(items.devices, names, items.times_us, values, strict=True):
                self._watch_value(device, name, at_us, value)

    def _watch_value(self, device: str, name: str, at_us: int, value: object) -> None:
        # Controls order reports and returns by the log's time, so even a repeated confirmation must not be held.
        if self._thresholds.follow(device, name, at_us, value) or self._thresholds.is_confirmation(name):
            self._is_urgent = True

    # Flushes

    def get_due_s(self, ordinary_due_s: float) -> float:
        """Return when to flush the rows that `FlushSchedule` would flush at `ordinary_due_s`."""
        if not self._is_quiet:
            return ordinary_due_s
        if self._is_urgent:
            return min(ordinary_due_s, self._next_urgent_flush_s)
        if self._follows_burst or self._arrived_s == math.inf:
            return ordinary_due_s

        earliest_s = min(ordinary_due_s, self._arrived_s + self._interval_s)
        return max(earliest_s, min(self._next_beat_s, self._arrived_s + HOLD_S_MAX))

    def measure_held_s(self, now_s: float) -> float:
        """Return for how long the oldest rows have been held, or 0 if they have waited no longer than others do."""
        waited_s = now_s - self._arrived_s
        return waited_s if self.is_enabled and not self._follows_burst and waited_s > _ORDINARY_WAIT_S else 0.0

    def on_flush(self, now_s: float) -> None:
        """Record that all rows were flushed, which another source may have caused."""
        if self._is_urgent:
            self._next_urgent_flush_s = now_s + self._interval_s
        if self._arrived_s != math.inf:
            self._next_beat_s = now_s + BEAT_S
            self._follows_burst = not self._is_quiet

        self._bytes = 0
        self._arrived_s = math.inf
        self._is_urgent = False
