"""Update a step's progress when edits or a wrong clock meet the states and results that retention has frozen."""

from collections.abc import Mapping

from msgspec.structs import replace

from lake.derived.frozen_results import find_unapplied_changes, has_results
from lake.derived.future_horizons import find_reopening_range, lower_horizon, remove_horizon
from lake.derived.plan import Plan
from lake.snapshots.progress import Progress, Retention
from lake.transaction_log.regions import BEFORE_ALL, Span
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN

from .history import History
from .step_input import StepInput


def note_unapplied_changes(source: StepInput, progress: Progress, retentions: Mapping[str, Retention]) -> Progress:
    """Return `progress` with the changes that frozen results do not reflect."""
    device = "device" if source.is_by_device else None
    for changed, frozen in find_unapplied_changes(source.slicer, progress, retentions).items():
        if any(has_results(source.snapshot, table, frozen, ROW_TS_COLUMN, device) for table in source.step.tables):
            progress = replace(progress, applied_from=progress.applied_from | {changed: progress.horizon})
    return progress


def lower_future_horizon(
    plan: Plan, progress: Progress, retentions: Mapping[str, Retention], histories: Mapping[str, History], now_us: int
) -> Progress | None:
    """Lower a horizon from a clock that was ahead to just after the frozen states. Return None if it stays."""
    allowed = find_reopening_range(plan, progress.horizon, retentions, now_us)
    if allowed is None:
        return None

    checkpoints = (checkpoint for history in histories.values() for checkpoint in history.checkpoints)
    frozen_ends = [checkpoint.last + 1 for checkpoint in checkpoints if checkpoint.first < progress.horizon]
    horizon = max([allowed.start, progress.freed_before, *frozen_ends])
    return None if horizon > allowed.end else lower_horizon(plan, progress, retentions, horizon)


def review_premature_horizon(
    source: StepInput,
    progress: Progress,
    retentions: Mapping[str, Retention],
    histories: Mapping[str, History],
    now_us: int,
) -> Progress:
    """Remove the horizon of an earlier release if nothing lies before it, and otherwise record that it stays."""
    checkpoints = (checkpoint for history in histories.values() for checkpoint in history.checkpoints)
    has_states = progress.freed_before > BEFORE_ALL or any(item.first < progress.horizon for item in checkpoints)
    frozen = (Span(BEFORE_ALL, progress.horizon),)
    if has_states or any(has_results(source.snapshot, table, frozen, ROW_TS_COLUMN) for table in source.step.tables):
        return replace(progress, first_freeze_us=now_us)
    return remove_horizon(source.plan, progress, retentions)
