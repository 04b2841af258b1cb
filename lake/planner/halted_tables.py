"""Say when a user reads a job's table that keeps its last rows, because it is paused or its step has stopped."""

from collections.abc import Collection
from typing import TYPE_CHECKING

from lake.derived.readers import Reader
from lake.snapshots.catalog import list_upstream_names

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

NOT_UPDATED = "is not being updated"


def explain_halted(snapshot: InternalSnapshot, names: Collection[str]) -> str:
    """Return a sentence for each such table among `names` and the tables from which they are computed, or ""."""
    upstream = list_upstream_names(snapshot.catalog, names)
    halted = {table.entry.name for table in snapshot.find_merged_tables(upstream) if table.is_paused}
    for entry in snapshot.catalog:
        is_step_or_final = entry.name in upstream and entry.kind in ("keyed", "final")
        if is_step_or_final and any(progress.error for progress in Reader.read(snapshot, entry).slots):
            halted.add(entry.name)

    # The reason is left out, because it may name a device that the reader must not see.
    return " ".join(
        f"Table {name} {NOT_UPDATED}, so its rows may be out of date; `edgewater status` says why."
        for name in sorted(halted)
    )
