"""The Kafka sources of a lake, with their latest marks and their gaps. No I/O.

The state follows from the marks in the order of their arrival. So an engine that applies the newest marks in its memory
finds the same gaps as the worker that stores them.

Limits: beyond GAPS_MAX gaps, the shortest of the older half is forgotten.
"""

from collections.abc import Collection, Iterable

import msgspec

from edgewater.protocol.streams import READINGS
from lake.transaction_log.regions import AFTER_ALL
from stream_jobs.jobs.source_gaps import READINGS_HOLD_US, Gap
from stream_jobs.source_marks import Mark

GAP_US_MIN = 5_000_000
GAPS_MAX = 256
NO_START = 0
_TRAILING_US = 60_000_000
"""A removed mapping may still append marks for this long. They do not bring it back."""
_FORMER_NAMES_MAX = 4


class SourceState(msgspec.Struct, kw_only=True, omit_defaults=True):
    """One mapping of one site.

    Attributes:
        read_until_us: The time of its latest mark. Before the first, it is that of the registration, or NO_START.
        topic: Its Kafka topic, if `up` has registered it. Other sources are known only by their marks.
        ended_us: When it was removed or released.
        is_closed: Whether the lake has all rows from before `ended_us`, so that nothing waits for the source.
    """

    site: str
    mapping: str
    stream: str
    read_until_us: int
    registered_us: int = 0
    topic: str = ""
    former_names: tuple[str, ...] = ()
    ended_us: int = AFTER_ALL
    is_closed: bool = False

    @property
    def is_ended(self) -> bool:
        return self.ended_us < AFTER_ALL

    @property
    def held_until_us(self) -> int:
        if self.stream != READINGS:
            return AFTER_ALL
        return (self.read_until_us or self.registered_us) + READINGS_HOLD_US

    def limit_watermark(self, watermark_us: int) -> int:
        if watermark_us > self.held_until_us:
            return watermark_us - READINGS_HOLD_US
        return min(watermark_us, self.read_until_us)

    def build_gap(self, end_us: int) -> Gap:
        return Gap(self.stream, (self.mapping, *self.former_names), self.read_until_us, end_us, self.held_until_us)

    def rename(self, name: str) -> None:
        names = [former for former in (self.mapping, *self.former_names) if former != name]
        self.mapping = name
        self.former_names = tuple(names[:_FORMER_NAMES_MAX])


class Sources(msgspec.Struct, omit_defaults=True):
    """The state after all marks that the log had received by `applied_us`."""

    applied_us: int = 0
    sources: list[SourceState] = []
    gaps: list[Gap] = []

    def list_holding(self, streams: Collection[str]) -> list[SourceState]:
        return [source for source in self.sources if source.stream in streams and not source.is_closed]

    def list_all_gaps(self) -> list[Gap]:
        """Return the gaps, and those that the next marks may end."""
        return [*self.gaps, *(source.build_gap(AFTER_ALL) for source in self.sources if not source.is_closed)]

    def apply(self, marks: Iterable[tuple[int, Mark]], until_us: int) -> None:
        """Apply the (arrival, mark) after `applied_us`. The lake must have every row received by `until_us`."""
        for arrival_us, mark in marks:
            self._close_ended(arrival_us - 1)
            self._apply_mark(mark, arrival_us)
        self._close_ended(until_us)
        self.applied_us = until_us

    def set_back(self, now_us: int) -> None:
        """Follow a clock that has been set back."""
        self.applied_us = now_us
        for source in self.sources:
            source.read_until_us = min(source.read_until_us, now_us)
            if source.is_ended:
                source.ended_us = min(source.ended_us, now_us)

    def _apply_mark(self, mark: Mark, arrival_us: int) -> None:
        time_us = min(mark.time_us, arrival_us)  # The mapping's clock may be ahead.
        source = self._find_source(mark, arrival_us)
        if source is None:
            # Nothing has waited for it so far, so windows may be written up to now.
            source = SourceState(site=mark.site, mapping=mark.mapping, stream=mark.stream, read_until_us=arrival_us)
            for other in self.sources:
                if (other.site, other.mapping) == (mark.site, mark.mapping) and not other.topic:
                    other.ended_us = min(other.ended_us, arrival_us)  # The mapping has another stream now.
            self.sources.append(source)
        elif source.is_closed:
            return
        elif source.mapping == mark.former_name and not source.topic:
            source.rename(mark.mapping)

        if mark.is_last and not source.topic:  # `up` ends its own sources, and a rejected save may bring one back.
            source.ended_us = min(source.ended_us, arrival_us)
        if mark.follows_rows:
            self._add_gap(source, arrival_us)
        source.read_until_us = max(source.read_until_us, time_us)

    def _find_source(self, mark: Mark, arrival_us: int) -> SourceState | None:
        sources = [source for source in self.sources if (source.site, source.stream) == (mark.site, mark.stream)]
        # A mapping that was removed and added again is two sources.
        sources.sort(key=lambda source: (source.ended_us < arrival_us, source.ended_us))
        by_name = [source for source in sources if source.mapping == mark.mapping]
        by_former_name = [
            source for source in sources if mark.mapping in source.former_names or source.mapping == mark.former_name
        ]
        return next(iter(by_name or by_former_name), None)

    def _close_ended(self, until_us: int) -> None:
        for source in self.sources:
            if source.ended_us <= until_us and not source.is_closed:
                self._add_gap(source, source.ended_us)
                source.is_closed = True
        self.sources = [source for source in self.sources if until_us - source.ended_us < _TRAILING_US]

    def _add_gap(self, source: SourceState, end_us: int) -> None:
        if end_us - source.read_until_us > GAP_US_MIN:
            self.gaps.append(source.build_gap(end_us))
        if len(self.gaps) > GAPS_MAX:
            self.gaps.remove(min(self.gaps[: GAPS_MAX // 2], key=lambda gap: gap.end_us - gap.start_us))
