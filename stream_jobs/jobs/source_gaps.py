"""The gaps in which a Kafka source was not read, and when their rows count as received for a table with `final=`."""

from collections.abc import Iterable, Sequence

import msgspec

from edgewater.protocol.streams import MINUTES, PARTIALS_SUFFIX, READINGS, READINGS_TEXT
from lake.derived.sources import DEVICES_VIEW, Source
from lake.snapshots.catalog import CatalogEntry
from lake.tables.row_regions import time_literal
from lake.transaction_log.regions import AFTER_ALL
from lake.views.registry_tables import DEVICES_ALIAS
from lake.views.table_listing import BUILTIN_VIEWS

READINGS_HOLD_US = 3600 * 1_000_000
"""All devices share `readings`, so one source holds it for at most this long."""
_FORMS_OF_READINGS = {READINGS_TEXT, MINUTES, *BUILTIN_VIEWS} - {DEVICES_VIEW, DEVICES_ALIAS}


class Gap(msgspec.Struct, frozen=True):
    """The rows that `mappings` appended to `stream` after `start_us`, up to `end_us`, count as received at `start_us`.

    The first gap of an empty stream starts at 0. After `held_until_us`, the source no longer held its stream, and rows
    count as received READINGS_HOLD_US before they were.
    """

    stream: str
    mappings: tuple[str, ...]
    start_us: int
    end_us: int
    held_until_us: int = AFTER_ALL


def list_input_streams(catalog: Iterable[CatalogEntry], names: Iterable[str]) -> set[str]:
    """Return `names` and all that they are computed from, through views and the tables of any job."""
    reads: dict[str, list[str]] = {name: [READINGS] for name in _FORMS_OF_READINGS}
    for entry in catalog:
        reads.setdefault(entry.name, []).extend(entry.reads)

    inputs = set()
    pending = [*names]
    while pending:
        name = pending.pop().removesuffix(PARTIALS_SUFFIX)
        inputs.add(name)
        pending += reads.pop(name, ())
    return inputs


def build_arrival_sql(catalog: Iterable[CatalogEntry], source: Source, gaps: Sequence[Gap]) -> str:
    """Return SQL for the time at which a row of `source` counts as received. `gaps` has the oldest first."""
    streams = list_input_streams(catalog, source.tables) if gaps else set()
    # The table of a step may keep the arrival times of its stream, but not the names of the mappings.
    has_function = len(source.tables) > 1 or "function" in source.columns
    cases = []
    for gap in gaps:
        if gap.stream not in streams:
            continue

        condition = f"received_at > {time_literal(gap.start_us)}"
        if gap.end_us < AFTER_ALL:
            condition += f" AND received_at <= {time_literal(gap.end_us)}"
        if has_function:
            functions = ", ".join("'mapping." + name.replace("'", "''") + "'" for name in gap.mappings)
            condition += f' AND "function" IN ({functions})'
        if gap.held_until_us < gap.end_us:
            is_overdue = f"received_at > {time_literal(gap.held_until_us)}"
            cases.append(f"WHEN {condition} AND {is_overdue} THEN received_at - to_microseconds({READINGS_HOLD_US})")
        cases.append(f"WHEN {condition} THEN {time_literal(gap.start_us)}")
    return f"(CASE {' '.join(cases)} ELSE received_at END)" if cases else "received_at"
