"""Change the stored state of the Kafka sources: register and end them, and store their gaps.

Guarantees: new gaps and the views `<table>_late` that have them are committed together.
"""

from collections.abc import Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from edgewater.errors import RejectError, quote_value
from lake.commits import Commits
from lake.query.engine import QueryLimits
from lake.refresh.catalog_change import CatalogChange, change_catalog
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import Progress
from lake.tables.row_regions import time_literal
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.regions import BEFORE_ALL
from stream_jobs.engine.step_edits import mark_edited_steps
from stream_jobs.jobs.final_definitions import late_view, plan_final_table
from stream_jobs.jobs.queries import LATE_SUFFIX
from stream_jobs.jobs.source_gaps import Gap, build_arrival_sql, list_input_streams
from stream_jobs.source_marks import SOURCES_POSITION

from .reader import MarkFeed, read_stored_sources
from .state import GAP_US_MIN, NO_START, Sources, SourceState


class DeclaredSource(NamedTuple):
    mapping: str
    stream: str
    topic: str


def register_sources(lake: Commits, site: str, declared: Sequence[DeclaredSource], since_us: int) -> None:
    """Register the `declared` sources, and end the project's other registered sources.

    A new source has appended no row before `since_us`, unless an earlier release has run it.
    """

    def plan(change: CatalogChange) -> None:
        state = read_stored_sources(change.snapshot)
        removed = [source for source in state.sources if source.topic and not source.is_ended]
        added = []
        for entry in declared:
            source = _find_open(state, site, entry)
            if source is None:
                added.append(entry)
                continue
            source.topic = entry.topic
            removed = [other for other in removed if other is not source]

        for entry in added:
            renamed = [old for old in removed if (old.site, old.stream, old.topic) == (site, entry.stream, entry.topic)]
            if renamed:
                removed.remove(renamed[0])
                renamed[0].rename(entry.mapping)
            else:
                state.sources.append(_create_source(change, site, entry, since_us, lake.clock.time_us()))
        for source in removed:
            source.ended_us = lake.clock.time_us()
        _store(change, state)

    change_catalog(lake, plan)


def release_source(lake: Commits, site: str, mapping: str) -> None:
    """Stop waiting for a source until its next mark. Raise RejectError if the lake has no such source."""

    def plan(change: CatalogChange) -> None:
        state = read_stored_sources(change.snapshot)
        sources = [source for source in state.sources if not source.is_closed]
        released = [source for source in sources if (source.site, source.mapping) == (site, mapping)]
        if not released:
            names = [source.mapping + (f" --site {source.site}" if source.site else "") for source in sources]
            raise RejectError(
                f"no job can wait for a mapping {quote_value(mapping)}; the Kafka sources: {', '.join(names) or 'none'}"
            )
        for source in released:
            source.ended_us = min(source.ended_us, lake.clock.time_us())
        _store(change, state)

    change_catalog(lake, plan)


def store_marks(lake: Commits, watermark_us: int) -> None:
    """Apply the marks up to the lake's watermark to the stored state, and give the late views its gaps."""

    def plan(change: CatalogChange) -> None:
        state = read_stored_sources(change.snapshot)
        MarkFeed().apply(state, lake.snapshot(merged=False), watermark_us)
        _store(change, state)
        _update_late_views(change, state.gaps)

    change_catalog(lake, plan)


def _store(change: CatalogChange, state: Sources) -> None:
    if state != read_stored_sources(change.snapshot):
        change.states[SOURCES_POSITION] = msgspec.json.encode(state)


def _find_open(state: Sources, site: str, entry: DeclaredSource) -> SourceState | None:
    for source in state.sources:
        if (source.site, source.mapping, source.stream) == (site, entry.mapping, entry.stream) and not source.is_ended:
            return source
    return None


def _create_source(change: CatalogChange, site: str, entry: DeclaredSource, since_us: int, now_us: int) -> SourceState:
    start_us = max(since_us, now_us - GAP_US_MIN)  # Windows may be written up to the log's watermark.
    has_past = _has_closed_windows(change, entry.stream) or _has_rows(change.snapshot, entry.stream, since_us)
    return SourceState(
        site=site,
        mapping=entry.mapping,
        stream=entry.stream,
        topic=entry.topic,
        registered_us=start_us,
        read_until_us=start_us if has_past else NO_START,
    )


def _has_closed_windows(change: CatalogChange, stream: str) -> bool:
    return any(
        (change.read_progress(entry.name) or Progress()).horizon > BEFORE_ALL
        for entry in change.entries
        if entry.kind == "final" and stream in list_input_streams(change.entries, entry.reads)
    )


def _has_rows(snapshot: InternalSnapshot, stream: str, before_us: int) -> bool:
    if stream not in snapshot.tables or not snapshot.files(stream):
        return False
    if "received_at" not in {column.name for column in snapshot.columns(stream)}:
        return True
    sql = f"SELECT 1 FROM {quote_identifier(stream)} WHERE received_at < {time_literal(before_us)} LIMIT 1"  # noqa: S608
    return bool(snapshot.query_with([], sql, [stream], QueryLimits()).arrow().num_rows)


def _update_late_views(change: CatalogChange, gaps: Sequence[Gap]) -> None:
    queries = {}
    for entry in change.entries:
        if entry.kind != "final":
            continue
        try:
            final = plan_final_table(change.snapshot, entry)
        except RejectError:
            continue  # The table's status has the error, and the registration of its remedy writes the view.
        arrival = build_arrival_sql(change.entries, final.driving.source, gaps)
        queries[entry.name + LATE_SUFFIX] = late_view(final, entry.options, arrival)

    before = {entry.name: entry for entry in change.entries}
    change.entries = [
        replace(entry, query=queries.get(entry.name, entry.query)) if entry.kind == "view" else entry
        for entry in change.entries
    ]
    mark_edited_steps(change, before, {entry.name: entry for entry in change.entries}, set())
