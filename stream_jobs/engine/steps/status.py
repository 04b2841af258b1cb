"""Describe the state of a stateful step's table from the lake alone, whether or not an engine runs."""

import time
from collections.abc import Sequence

from msgspec.structs import replace

from edgewater.errors import RejectError
from edgewater.text.units import format_duration
from lake.derived.horizons import read_retentions
from lake.derived.status import TableStatus
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import SLOTS, Backfill, Progress
from lake.transaction_log.regions import merge_spans

from .protocol import StepDescription
from .step_input import check_step_input, plan_step_input

QUERIES_SEE = "results within seconds"
REPORTED_SPANS_MAX = 4
_ESTIMATE_AGE_MAX_US = 120_000_000
_LONG_BACKLOG_S = 60


def describe_step_refresh(key: Sequence[str], *, is_batch: bool) -> str:
    if is_batch:
        return "in batches; a late row replays its device with the current code and model"
    return f"row by row for each {' and '.join(key)}; a late row replays its key"


def combine_progress(items: Sequence[Progress]) -> Progress:
    """Return one progress for several slots, which leaves none of their work undone."""
    earliest = min(items, key=lambda item: item.horizon)
    deadlines = [item.first_freeze_us for item in items if item.first_freeze_us is not None]
    return Progress(
        definition=items[0].definition if len({item.definition for item in items}) == 1 else "",
        readings=tuple(dict.fromkeys(column for item in items for column in item.readings)),
        processed=min(item.processed for item in items),
        provisional=merge_spans(span for item in items for span in item.provisional),
        error=max(item.error for item in items),
        horizon=earliest.horizon,
        first_freeze_us=min(deadlines, default=None),
        freed_before=max(item.freed_before for item in items),
        keep_from=earliest.keep_from,
        excluded_before=max(item.excluded_before for item in items),
        applied_from=dict(sorted(change for item in items for change in item.applied_from.items())),
        incomplete=merge_spans((span for item in items for span in item.incomplete), REPORTED_SPANS_MAX),
        ignored=merge_spans((span for item in items for span in item.ignored), REPORTED_SPANS_MAX),
        earlier=next((item.earlier for item in items if item.earlier), ()),
    )


def _combine_backfills(slots: Sequence[Progress], now_us: int) -> Backfill | None:
    """Return the sum of the slots' counts, or None if no rows are left. A stopped backfill has no time estimate."""
    counted = [(slot.backfill, slot) for slot in slots if slot.backfill]
    unfinished = [(counts, slot) for counts, slot in counted if counts.done < counts.total]
    if not unfinished:
        return None

    is_stopped = any(slot.error or now_us > slot.refreshed_us + _ESTIMATE_AGE_MAX_US for _, slot in unfinished)
    largest_keys = [counts.largest for counts, _ in unfinished if counts.largest]
    return Backfill(
        done=sum(counts.done for counts, _ in counted),
        total=sum(counts.total for counts, _ in counted),
        left_s=None if is_stopped else max(counts.left_s or 0 for counts, _ in unfinished),
        largest=max(largest_keys, key=lambda key: key.rows, default=None),
    )


def describe_dominant_key(backfill: Backfill | None) -> str:
    """Return a warning if one key has most of a long backlog, or else an empty string."""
    if backfill is None or backfill.largest is None or backfill.left_s is None:
        return ""
    unread = backfill.total - backfill.done
    if backfill.left_s <= _LONG_BACKLOG_S or 2 * backfill.largest.rows <= unread:
        return ""

    return (
        f"one key ({backfill.largest.label}) has {100 * backfill.largest.rows // unread}% of the {unread:,} rows that "
        f"its step has yet to process, so other keys' new results can wait for {format_duration(backfill.left_s)}; "
        "if a device sends too often, fix it or filter the step's input"
    )


def read_step_status(snapshot: InternalSnapshot, entry: CatalogEntry) -> TableStatus:
    """Return the state of a table of a `key=` step.

    The lake records progress only at checkpoints, so a table that is said to be behind may have all its results.
    """
    name = entry.options["step"]
    is_batch = entry.options.get("batch", False)
    step = StepDescription(name, entry.reads[0], (name,), tuple(entry.options["key"]), is_batch=is_batch)
    slots = [snapshot.progress.read_progress(name, slot) or Progress() for slot in range(SLOTS)]
    progress = replace(
        combine_progress(slots),
        refreshed_us=min(item.refreshed_us for item in slots),
        backfill=_combine_backfills(slots, time.time_ns() // 1000),
    )

    refresh = describe_step_refresh(step.key, is_batch=is_batch)
    try:
        plan = plan_step_input(snapshot, step)
        check_step_input(step, plan, read_retentions(snapshot.progress, plan.tables))
    except RejectError as error:
        return TableStatus(refresh, "the last results", progress, is_behind=True, problem=progress.error or str(error))

    has_unfinished_work = progress.backfill is not None or any(slot.invalid or not slot.definition for slot in slots)
    changes = (snapshot.journal.find_changes(table, progress.processed) for table in plan.tables)
    is_behind = has_unfinished_work or bool(progress.earlier) or any(changes)
    queries_see = "the last results" if progress.error else QUERIES_SEE
    return TableStatus(refresh, queries_see, progress, is_behind, tuple(plan.missing), progress.error)
