"""Find the rows that the live job of a stateful step has not processed yet, from what it has stored."""

from functools import partial

from lake.derived.slicing import find_uncommitted_region
from lake.snapshots.progress import SLOTS, Progress
from lake.transaction_log.regions import Region, clip_region, merge_spans

from .definitions import build_earlier_input, list_slots_to_rerun
from .retention import group_slots
from .state_entries import StateTable, load_histories
from .status import combine_progress
from .step_input import StepInput, find_or_add_history
from .verification import verify_keys


def read_step_progress(source: StepInput) -> Progress:
    """Return the progress that all slots of the step have reached."""
    store = source.snapshot.progress
    return combine_progress([store.read_progress(source.step.id, slot) or Progress() for slot in range(SLOTS)])


def find_unprocessed_region(source: StepInput, progress: Progress) -> Region:
    """Return where the step's input may have changed since `progress` was reached."""
    snapshot = source.snapshot
    committed = source.slicer.find_affected(lambda table: snapshot.journal.find_changes(table, progress.processed))
    uncommitted = source.slicer.find_affected(lambda table: find_uncommitted_region(snapshot, table))
    return merge_spans((*committed, *uncommitted, *progress.provisional))


def find_backlog(source: StepInput, job_id: str, end_us: int) -> dict[str, int]:
    """Return the keys at which the live job would continue before `end_us`, each with that time.

    A step that has not run with its present definition has no backlog, unless only its views have been edited.
    """
    snapshot = source.snapshot
    progress = read_step_progress(source)
    if progress.earlier and end_us > progress.horizon and not list_slots_to_rerun(source):
        source = build_earlier_input(source, progress.earlier) or source
    if progress.definition != source.definition or end_us <= progress.horizon:
        return {}

    changed = find_unprocessed_region(source, progress)
    starts = {}
    for horizon, slots in group_slots(snapshot.progress, source.step.id, range(SLOTS)).items():
        histories = load_histories(source, StateTable(job_id, source.step.id), slots, horizon)
        if region := clip_region(changed, horizon, end_us):
            verify_keys(source, region, horizon, histories, partial(find_or_add_history, source.step, slots, histories))
        for key, history in histories.items():
            if history.resume is not None and history.resume < end_us:
                starts[key] = history.resume
    return starts
