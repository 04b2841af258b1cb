"""Append the marks of a Kafka mapping (see `stream_jobs/source_marks.py`), and measure the lag of its topic.

The writer notes the time and the topic's end offsets. Once the mapping has appended everything below those offsets,
that time is a mark. Fetch positions are compared, because a transaction's marker follows the last record.

Every mark costs the workers a micro-batch. So the longer a topic is idle, the more marks are withheld, and the newest
of them is appended just before the next rows. If no job waits for its stream, an idle topic gets no marks.
"""

import logging
import math
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple, Protocol

from edgewater.errors import RetryError
from edgewater.protocol import wire
from edgewater.protocol.columns import build_column
from edgewater.protocol.streams import MARKS
from edgewater.system.clock import Clock
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.source_marks import MARK_COLUMNS, Mark, name_mark_producer

from .job_needs import is_awaited
from .mapped_batch import MappedBatch

_log = logging.getLogger(__name__)

INTERVAL_S = 2.0
IDLE_INTERVAL_S_MAX = 30.0
_IDLE_FRACTION = 0.25
"""A mark is withheld for at most this part of the time for which the topic has been idle."""
_LAG_AGE_S_MAX = 20.0
_RETRY_S = 15.0
"""A request for an offline partition blocks the others until it times out, so it is seldom repeated."""


class TopicOffsets(Protocol):
    """The methods of `TopicReader` that the writer uses."""

    def fetch_end_offsets(self, partitions: Collection[int]) -> dict[int, int]: ...

    def get_fetch_positions(self) -> dict[int, int]: ...


class _Candidate(NamedTuple):
    time_us: int
    ends: dict[int, int]


class MarkWriter:
    """Marks one topic. `append` returns once its batches are durable. Only `lag_records` is for other threads."""

    def __init__(self, site: str, run_dir: str, clock: Clock, append: Callable[[Sequence[MappedBatch]], None]) -> None:
        self._lag = 0, -math.inf
        """The number of unread offsets, and when it was counted."""
        self._site = site
        self._run_dir = run_dir
        self._clock = clock
        self._append = append
        self._ends: dict[int, int] | None = None
        self._candidate: _Candidate | None = None
        self._withheld_us: int | None = None
        self._marked_name = ""
        self._has_new_rows = True  # An earlier process may have appended some after its last mark.
        self._fetch_at_s = self._marked_at_s = -math.inf
        self._active_at_s = clock.monotonic_s()

    @property
    def lag_records(self) -> int | None:
        """The number of unread offsets of the topic, or None if it has not been measured recently."""
        count, counted_at_s = self._lag
        return count if self._clock.monotonic_s() - counted_at_s < _LAG_AGE_S_MAX else None

    def note_records(self, mapping: Mapping) -> None:
        """Call this before appending the rows of any records."""
        if self._withheld_us is not None:
            self._write(mapping, self._withheld_us)
        self._has_new_rows = True
        self._active_at_s = self._clock.monotonic_s()

    def update(self, mapping: Mapping, topic: TopicOffsets, partitions: Collection[int]) -> None:
        """Append a mark if one is due. All records below the fetch positions must be in the log."""
        if self._clock.monotonic_s() >= self._fetch_at_s:
            self._fetch_ends(topic, partitions)
        if self._ends is None:
            return

        positions = topic.get_fetch_positions()
        self._lag = _count_unread(self._ends, positions), self._clock.monotonic_s()
        candidate = self._candidate
        if candidate is None or _count_unread(candidate.ends, positions):
            return

        self._candidate = None
        now_s = self._clock.monotonic_s()
        idle_interval_s = min(IDLE_INTERVAL_S_MAX, _IDLE_FRACTION * (now_s - self._active_at_s))
        is_due = now_s - self._marked_at_s >= idle_interval_s and is_awaited(self._run_dir, mapping.stream.lower())
        if is_due or self._has_new_rows or self._marked_name != mapping.name:
            self._write(mapping, candidate.time_us)
        else:
            self._withheld_us = candidate.time_us

    def measure_lag(self, topic: TopicOffsets, appended: dict[int, int]) -> None:
        """Renew the lag while fetched records wait, and no mark may be made. `appended` has each partition's offset."""
        try:
            self._lag = _count_unread(topic.fetch_end_offsets(appended), appended), self._clock.monotonic_s()
        except RetryError as error:
            _log.debug("no lag for now: %s", error)

    def end(self, mapping: Mapping) -> None:
        """Say that the mapping has been removed, so that no job waits for it."""
        self._write(mapping, self._clock.time_us(), is_last=True)

    def _fetch_ends(self, topic: TopicOffsets, partitions: Collection[int]) -> None:
        time_us = self._clock.time_us()
        try:
            self._ends = topic.fetch_end_offsets(partitions) if partitions else {}
        except RetryError as error:
            _log.debug("no mark for now: %s", error)  # The mapping's state reports the outage.
            self._ends = None
            self._fetch_at_s = self._clock.monotonic_s() + _RETRY_S
            return

        self._fetch_at_s = self._clock.monotonic_s() + INTERVAL_S
        # The oldest candidate stays, or a busy topic would never get a mark. A recreated topic cannot reach it.
        earlier = self._candidate
        if earlier is None or _count_unread(earlier.ends, self._ends):
            self._candidate = _Candidate(time_us, self._ends)

    def _write(self, mapping: Mapping, time_us: int, *, is_last: bool = False) -> None:
        former_name = "" if self._marked_name == mapping.name else self._marked_name
        mark = Mark(time_us, self._site, mapping.name, mapping.stream.lower(), former_name, self._has_new_rows, is_last)
        self._append([encode_mark(mark, mapping.function)])
        self._withheld_us = None
        self._marked_name = mapping.name
        self._has_new_rows = False
        self._marked_at_s = self._clock.monotonic_s()


def _count_unread(ends: dict[int, int], positions: dict[int, int]) -> int:
    return sum(max(0, end - positions.get(partition, 0)) for partition, end in ends.items())


def encode_mark(mark: Mark, function: str) -> MappedBatch:
    columns = [
        build_column(name, kind, [value]) for (name, kind), value in zip(MARK_COLUMNS.items(), mark, strict=True)
    ]
    return MappedBatch(
        name_mark_producer(mark.mapping), function, MARKS, shared=False, rows=1, body=wire.encode_columns(columns)
    )
