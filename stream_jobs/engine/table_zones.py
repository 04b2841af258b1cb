"""Check the time zones of a job's tables and views. `zone_change.py` moves them to a new zone of the project."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from edgewater.errors import RejectError
from lake.project_zone import CATALOG_ZONE_POSITION
from lake.refresh.catalog_change import CatalogChange
from lake.snapshots.catalog import CatalogEntry
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.queries import QueryChecker


def record_first_zone(change: CatalogChange, entries: Iterable[CatalogEntry], timezone: str) -> None:
    """Record `timezone` as the catalog's, if the change is about to give the lake its first queries in `entries`."""
    if any(entry.query for entry in entries) and not any(entry.query for entry in change.entries):
        change.states[CATALOG_ZONE_POSITION] = timezone.encode()


def check_view_zones(catalog: Sequence[CatalogEntry], changed: Sequence[CatalogEntry], checker: QueryChecker) -> None:
    """Raise RejectError if a query would compute a view in another zone than the view's, and so get other rows."""
    views = {entry.name: entry for entry in catalog if entry.kind == "view"}
    for reader in catalog:
        read_views = [*list_read_views(reader, views, set())] if reader.query else []
        if not any(entry in changed for entry in (reader, *read_views)):
            continue

        for view in read_views:
            if view.timezone != reader.timezone and checker.differs_in_zone(view, reader.timezone):
                raise RejectError(
                    f"{reader.name} of job {reader.job_name} is computed in {reader.timezone}, but reads the view "
                    f"{view.name}, whose rows depend on its time zone {view.timezone}; give {view.name} stored=True, "
                    "or give the older of the two a new name, so that it gets the project's zone"
                )


def list_read_views(reader: CatalogEntry, views: Mapping[str, CatalogEntry], seen: set[str]) -> Iterator[CatalogEntry]:
    for name in reader.reads:
        if name in views and name not in seen:
            seen.add(name)
            yield views[name]
            yield from list_read_views(views[name], views, seen)


def describe_other_zones(job: Job, entries: Iterable[CatalogEntry]) -> list[str]:
    """Return a warning for each zone that some of the job's tables have, and that new tables would not get."""
    names_by_zone: dict[str, list[str]] = {}
    for entry in entries:
        if entry.job_name == job.name and entry.name in job.queries and entry.timezone != job.timezone:
            names_by_zone.setdefault(entry.timezone, []).append(entry.name)

    return [describe_kept_zone(names, zone, job.timezone) for zone, names in names_by_zone.items()]


def describe_kept_zone(names: Iterable[str], zone: str, project_zone: str) -> str:
    return (
        f"the time zone of {', '.join(names)} stays {zone}, although the project's is {project_zone}; a table or view "
        "gets the project's zone when you give it a new name"
    )
