"""Describe the state of a stateful step's table from the lake alone, whether or not an engine runs."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from edgewater.errors import RejectError
from lake.derived.catalog import CatalogEntry
from lake.derived.horizons import read_retentions
from lake.derived.progress import SLOTS, Progress
from lake.derived.status import TableStatus
from lake.internal_snapshot import InternalSnapshot
from lake.transaction_log.regions import merge_spans

from .protocol import StepDescription
from .step_input import check_step_input, plan_step_input

__all__ = ["QUERIES_SEE", "REPORTED_SPANS_MAX", "combine_progress", "describe_step_refresh", "read_step_status"]

QUERIES_SEE = "results within seconds"
REPORTED_SPANS_MAX = 4


def describe_step_refresh(key: Sequence[str], *, is_batch: bool) -> str:
    if is_batch:
        return "in batches; a late row replays its device with the current code and model"
    return f"row by row for each {' and '.join(key)}; a late row replays its key"


def combine_progress(items: Sequence[Progress]) -> Progress:
    """Return one progress for several slots, which leaves none of their work undone."""
    earliest = min(items, key=lambda item: item.horizon)
    return Progress(
        definition=items[0].definition if len({item.definition for item in items}) == 1 else "",
        readings=tuple(dict.fromkeys(column for item in items for column in item.readings)),
        processed=min(item.processed for item in items),
        provisional=merge_spans(span for item in items for span in item.provisional),
        error=max(item.error for item in items),
        horizon=earliest.horizon,
        freed_before=max(item.freed_before for item in items),
        keep_from=earliest.keep_from,
        excluded_before=max(item.excluded_before for item in items),
        applied_from=dict(sorted(change for item in items for change in item.applied_from.items())),
        incomplete=merge_spans((span for item in items for span in item.incomplete), REPORTED_SPANS_MAX),
        ignored=merge_spans((span for item in items for span in item.ignored), REPORTED_SPANS_MAX),
    )


def read_step_status(snapshot: InternalSnapshot, entry: CatalogEntry) -> TableStatus:
    """Return the state of a table of a `key=` step.

    The lake records progress only at checkpoints, so a table that is said to be behind may have all its results.
    """
    name = entry.options["step"]
    is_batch = entry.options.get("batch", False)
    step = StepDescription(name, entry.reads[0], (name,), tuple(entry.options["key"]), is_batch=is_batch)
    slots = [snapshot.progress.read_progress(name, slot) or Progress() for slot in range(SLOTS)]
    progress = replace(combine_progress(slots), refreshed_us=min(item.refreshed_us for item in slots))
    refresh = describe_step_refresh(step.key, is_batch=is_batch)
    try:
        plan = plan_step_input(snapshot, step)
        check_step_input(step, plan, read_retentions(snapshot.progress, plan.tables))
    except RejectError as error:
        return TableStatus(refresh, "the last results", progress, is_behind=True, problem=progress.error or str(error))
    is_behind = any(item.invalid or not item.definition for item in slots) or any(
        snapshot.journal.find_changes(table, progress.processed) for table in plan.tables
    )
    queries_see = "the last results" if progress.error else QUERIES_SEE
    return TableStatus(refresh, queries_see, progress, is_behind, tuple(plan.missing), progress.error)
