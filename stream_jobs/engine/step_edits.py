"""Note in the progress of a step which definitions made its results, when a registration changes them.

`steps/definitions.py` says what the engine does with that.
"""

from collections.abc import Collection, Mapping

import msgspec
from msgspec.structs import replace

from lake.refresh.catalog_change import CatalogChange
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.progress import REFRESH, SLOTS, Progress

from .steps.definitions import is_edited, list_definitions


def mark_edited_steps(
    change: CatalogChange, old: Mapping[str, CatalogEntry], new: Mapping[str, CatalogEntry], forgotten: Collection[str]
) -> None:
    """Mark the steps of all jobs whose definitions differ between the catalogs `old` and `new`.

    `forgotten` has the ids of the steps whose states the change drops. A step that is removed gets a mark too, because
    its views may be others when it returns.
    """
    old_entries = []
    for entry in old.values():
        # The rows of a stored query that becomes a view were those of its old query.
        becomes_view = entry.kind == "stored" and entry.name in new and new[entry.name].kind == "view"
        old_entries.append(replace(entry, kind="view") if becomes_view else entry)

    for step in {entry.progress_name for entry in old_entries if entry.kind == "keyed"}:
        definitions = list_definitions(old_entries, step)
        if is_edited(definitions, new) and any(progress.definition for progress in _read_slots(change, step)):
            _mark(change, step, definitions)

    for name, entry in new.items():
        if entry.kind == "keyed" and name in old and old[name].progress_name in forgotten:
            _mark(change, entry.progress_name, list_definitions(new.values(), entry.progress_name))


def _read_slots(change: CatalogChange, step: str) -> list[Progress]:
    return [change.read_progress(step, slot) or Progress() for slot in range(SLOTS)]


def _mark(change: CatalogChange, step: str, definitions: tuple[CatalogEntry, ...]) -> None:
    for slot, progress in enumerate(_read_slots(change, step)):
        # With the `batch_id`, a running engine would take this transaction for the commit of its own results.
        marked = replace(progress, earlier=progress.earlier or definitions, batch_id="")
        change.states[step + REFRESH, slot] = msgspec.json.encode(marked)
