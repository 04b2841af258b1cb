"""Read the state of the Kafka sources from the lake, and limit a table's watermark by it.

The state is that of a consumer position, which is seldom written, and the marks that have arrived since. A lake without
Kafka sources has neither, and costs no query.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.streams import MARKS
from edgewater.system.clock import Clock
from lake.derived.catalog_listing import list_entries
from lake.query.engine import QueryLimits
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.row_regions import format_time, time_literal
from stream_jobs.jobs.source_gaps import Gap, list_input_streams
from stream_jobs.source_marks import SOURCES_POSITION, Mark

from .state import NO_START, Sources, SourceState

PROBLEM_AFTER_S = 60.0
_QUERY_INTERVAL_US = 1_000_000
_SET_BACK_US = 60_000_000
"""The watermarks of two processes differ by less, unless the clock has been set back."""


def read_stored_sources(snapshot: InternalSnapshot) -> Sources:
    state = snapshot.progress.read_state(*SOURCES_POSITION)
    return msgspec.json.decode(state, type=prepare_type(Sources)) if state else Sources()


def has_sources(snapshot: InternalSnapshot) -> bool:
    return MARKS in snapshot.tables or bool(snapshot.progress.get_transaction(*SOURCES_POSITION))


class MarkFeed:
    """Applies the marks of a lake to a state. It queries them again only if the lake has changed."""

    def __init__(self) -> None:
        self._version: object = None
        self._after_us = 0
        self._marks: list[tuple[int, Mark]] = []

    def apply(self, sources: Sources, snapshot: InternalSnapshot, watermark_us: int) -> None:
        """Bring `sources` up to a watermark of `snapshot`. A later mark may be in the lake before its rows are."""
        if watermark_us < sources.applied_us - _SET_BACK_US:
            sources.set_back(watermark_us)
        if watermark_us < sources.applied_us + _QUERY_INTERVAL_US:
            return

        version = snapshot.transaction, dict(snapshot.uncommitted_offsets)
        if version != self._version or sources.applied_us < self._after_us:
            self._marks = _query_marks(snapshot, sources.applied_us)
            self._version = version
            self._after_us = sources.applied_us
        marks = [(at_us, mark) for at_us, mark in self._marks if sources.applied_us < at_us <= watermark_us]
        sources.apply(marks, watermark_us)


def _query_marks(snapshot: InternalSnapshot, after_us: int) -> list[tuple[int, Mark]]:
    if MARKS not in snapshot.tables:
        return []

    sql = f"""SELECT epoch_us(received_at), epoch_us(ts), site, mapping, stream, former_name, follows_rows, is_last
        FROM {MARKS} WHERE received_at > {time_literal(after_us)} ORDER BY received_at, ts, site, mapping"""  # noqa: S608
    columns = snapshot.query_with([], sql, [MARKS], QueryLimits()).arrow().columns
    rows = zip(*(column.to_pylist() for column in columns), strict=True)
    return [(arrival_us, Mark(*values)) for arrival_us, *values in rows]


@dataclass(frozen=True, slots=True)
class LimitedWatermark:
    """How far time has passed for a table, or None if not at all. `problem` names a source that holds it up."""

    time_us: int | None
    gaps: list[Gap] = field(default_factory=list)
    problem: str = ""


class SourceReader:
    """Follows the sources of one lake. Not thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._sources = Sources()
        self._transaction = 0
        self._feed = MarkFeed()
        self._seen_at_s: dict[tuple[str, str, int], float] = {}
        """When this process first saw each latest mark. After a restart, the sources get their minute again."""

    def limit(self, snapshot: InternalSnapshot, names: Iterable[str], watermark_us: int) -> LimitedWatermark:
        """Return the watermark of a table that reads `names`, given that of the message log."""
        if not has_sources(snapshot):
            return LimitedWatermark(watermark_us)

        self._update(snapshot, watermark_us)
        holding = self._sources.list_holding(list_input_streams(list_entries(snapshot), names))
        problem = "; ".join(_describe_wait(source) for source in holding if self._is_overdue(source))
        time_us = min([watermark_us, *(source.limit_watermark(watermark_us) for source in holding)])
        # A state that is ahead of the snapshot may have marks whose rows the snapshot lacks.
        is_unknown = time_us == NO_START or (bool(holding) and self._transaction > snapshot.transaction)
        return LimitedWatermark(None if is_unknown else time_us, self._sources.list_all_gaps(), problem)

    def _update(self, snapshot: InternalSnapshot, watermark_us: int) -> None:
        transaction = snapshot.progress.get_transaction(*SOURCES_POSITION)
        if transaction != self._transaction:
            self._sources = read_stored_sources(snapshot)
            self._transaction = transaction
        self._feed.apply(self._sources, snapshot, watermark_us)

        now_s = self._clock.monotonic_s()
        self._seen_at_s = {key: self._seen_at_s.get(key, now_s) for key in map(_get_mark_key, self._sources.sources)}

    def _is_overdue(self, source: SourceState) -> bool:
        return self._clock.monotonic_s() - self._seen_at_s[_get_mark_key(source)] >= PROBLEM_AFTER_S


def _get_mark_key(source: SourceState) -> tuple[str, str, int]:
    return source.site, source.mapping, source.read_until_us


def _describe_wait(source: SourceState) -> str:
    name = f"{source.mapping} of site {source.site}" if source.site else source.mapping
    if source.read_until_us == NO_START:
        progress = "has not read its Kafka topic to the end yet"
    else:
        progress = f"has read its Kafka topic only up to {format_time(source.read_until_us)}"
    command = f"edgewater jobs release {source.mapping}" + (f" --site {source.site}" if source.site else "")
    return f"waiting for mapping {name}, which {progress}; if it is gone for good, run `{command}`"
