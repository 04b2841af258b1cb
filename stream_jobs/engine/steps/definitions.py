"""Compare a step's definition in the catalog with the one that made its results.

The engine replays rows whose hashes differ, and after an edit all of them may. So registration keeps the earlier
definitions in the step's progress (`Progress.earlier`), until the engine has dealt with the edit in one of two ways.
It keeps the results if only views have changed. If the results have other keys or times, a rerun must replace them.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from edgewater.errors import RejectError
from lake.snapshots.catalog import CatalogEntry, find_owners
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import SLOTS, Progress
from lake.transaction_log.regions import EVERYTHING, clip_region

from .protocol import StepDescription
from .step_input import StepInput


def find_step_owner(snapshot: InternalSnapshot, job: str, step: StepDescription) -> str | None:
    """Return the id of the job named `job`, if the catalog has `step` as it is described. Otherwise return None."""
    owners = find_owners(snapshot.catalog)
    for table in step.tables:
        entry = owners.get(table)
        if entry is None or entry.kind != "keyed" or job not in (entry.job, entry.job_name):
            return None
        if not _describes(entry, step):
            return None
    return owners[step.id].job


def _describes(entry: CatalogEntry, step: StepDescription) -> bool:
    return (entry.options["step"], tuple(entry.options["key"]), entry.reads) == (step.id, step.key, (step.input,))


def list_definitions(catalog: Iterable[CatalogEntry], step: str) -> tuple[CatalogEntry, ...]:
    """Return the entry of the step with the id `step`, and then the views that it reads, also through other views."""
    entries = [*catalog]
    views = {entry.name: entry for entry in entries if entry.kind == "view"}
    definitions = [entry for entry in entries if entry.name == step and entry.kind == "keyed"]

    pending = [name for entry in definitions for name in entry.reads]
    while pending:
        if (view := views.pop(pending.pop(), None)) is not None:
            definitions.append(view)
            pending += view.reads
    return tuple(definitions)


def is_edited(definitions: Iterable[CatalogEntry], catalog: Mapping[str, CatalogEntry]) -> bool:
    """Return True if `catalog` lacks one of `definitions`, or has it with another kind, query, input, key or zone."""
    return any(old.name not in catalog or _identify(old) != _identify(catalog[old.name]) for old in definitions)


def _identify(entry: CatalogEntry) -> tuple[object, ...]:
    return entry.kind, entry.select, entry.options.get("key"), entry.timezone


def read_slots(source: StepInput) -> list[Progress]:
    store = source.snapshot.progress
    return [store.read_progress(source.step.id, slot) or Progress() for slot in range(SLOTS)]


def build_earlier_input(source: StepInput, earlier: Sequence[CatalogEntry]) -> StepInput | None:
    """Return the rows of `source` as the `earlier` views show them, or None if those have no plan any more."""
    views = {entry.name: entry for entry in earlier if entry.kind == "view"}
    others = [entry for entry in source.snapshot.catalog if entry.name not in views]
    try:
        earlier_source = StepInput(source.snapshot.with_catalog([*others, *views.values()]), source.step, source.limits)
    except RejectError:
        return None
    return None if earlier_source.plan.missing else earlier_source


def list_slots_to_rerun(source: StepInput) -> list[int]:
    """Return the slots whose results cannot be continued since an edit. This may read the whole input twice."""
    slots = read_slots(source)
    edited = [number for number, progress in enumerate(slots) if progress.earlier]
    if not any(progress.definition for progress in slots):
        return edited  # The states went with the step's former first table.

    # Slots differ only if an edit came before all engines had dealt with the previous one.
    groups: dict[bytes, list[int]] = {}
    for number in edited:
        groups.setdefault(msgspec.json.encode(slots[number].earlier), []).append(number)

    numbers = []
    for group in groups.values():
        if not _can_continue(source, slots[group[0]]):
            numbers += group
    return sorted(numbers)


def _can_continue(source: StepInput, progress: Progress) -> bool:
    """Return True if the stored states and results fit the rows that the step gets now."""
    if not _describes(progress.earlier[0], source.step):
        return False
    earlier_source = build_earlier_input(source, progress.earlier)
    if earlier_source is None or earlier_source.definition == source.definition:
        return True

    has_same_windows = earlier_source.plan.windows == source.plan.windows
    region = clip_region(EVERYTHING, progress.horizon)
    try:
        old_times = earlier_source.digest_times(region)
    except RejectError:
        return has_same_windows  # The edit may be the fix for a view that fails.
    new_times = source.digest_times(region)

    # Under its new name, a key would get all its results a second time.
    has_renamed_keys = bool(old_times.keys() - new_times.keys()) and bool(new_times.keys() - old_times.keys())
    # A column such as a moving average changes the windows of a plan, but not the times of its rows.
    return not has_renamed_keys and (has_same_windows or old_times == new_times)
