"""Check the time zones of a job's tables and views, which keep the zone in which they were first registered."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from edgewater.errors import RejectError
from lake.snapshots.catalog import CatalogEntry
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.queries import QueryChecker


def check_view_zones(catalog: Sequence[CatalogEntry], changed: Sequence[CatalogEntry], checker: QueryChecker) -> None:
    """Raise RejectError if a query would compute a view in another zone than the view's, and so get other rows."""
    views = {entry.name: entry for entry in catalog if entry.kind == "view"}
    for reader in catalog:
        read_views = [*_list_read_views(reader, views, set())] if reader.query else []
        if not any(entry in changed for entry in (reader, *read_views)):
            continue

        for view in read_views:
            if view.timezone != reader.timezone and checker.differs_in_zone(view, reader.timezone):
                raise RejectError(
                    f"{reader.name} of job {reader.job_name} is computed in {reader.timezone}, but reads the view "
                    f"{view.name}, whose rows depend on its time zone {view.timezone}; give {view.name} stored=True, "
                    "or give the older of the two a new name, so that it gets the project's zone"
                )


def _list_read_views(reader: CatalogEntry, views: Mapping[str, CatalogEntry], seen: set[str]) -> Iterator[CatalogEntry]:
    for name in reader.reads:
        if name in views and name not in seen:
            seen.add(name)
            yield views[name]
            yield from _list_read_views(views[name], views, seen)


def describe_other_zones(job: Job, entries: Iterable[CatalogEntry]) -> list[str]:
    """Return a warning for each zone that some of the job's tables have, and that new tables would not get."""
    names_by_zone: dict[str, list[str]] = {}
    for entry in entries:
        if entry.job_name == job.name and entry.name in job.queries and entry.timezone != job.timezone:
            names_by_zone.setdefault(entry.timezone, []).append(entry.name)

    return [
        f"the time zone of {', '.join(names)} stays {zone}, although the project's is {job.timezone}; a table or view "
        "gets the project's zone when you give it a new name"
        for zone, names in names_by_zone.items()
    ]
