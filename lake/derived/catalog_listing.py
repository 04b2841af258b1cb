"""List the tables of all jobs in a snapshot."""

from typing import TYPE_CHECKING

from lake.snapshots.catalog import CatalogEntry

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


def list_entries(snapshot: InternalSnapshot) -> list[CatalogEntry]:
    """Return the sorted catalog, together with the views that were saved by a release that had no catalog."""
    names = {entry.name for entry in snapshot.catalog}
    older = [
        CatalogEntry(name=view.name, job=view.job, job_name=view.job, kind="view", query=view.query, reads=view.reads)
        for view in snapshot.saved_queries.values()
        if view.name not in names
    ]
    return sorted([*snapshot.catalog, *older], key=lambda entry: (entry.name, entry.job))
