"""The project's time zone as the lake records it, and the zone from which every reader and command starts.

The record is the state of a consumer position, so backups contain it and earlier releases ignore it. It has no
history: an earlier snapshot is read in today's zone.
"""

from pathlib import Path

from edgewater.settings.project import read_project_timezone
from edgewater.system.time_zones import check_timezone
from lake.commits import Commits
from lake.snapshots.catalog import CATALOG_POSITION
from lake.snapshots.progress import ProgressStore

_ZONE_POSITION = "edgewater_project/timezone", 0
CATALOG_ZONE_POSITION = "edgewater_project/catalog_timezone", 0


def find_timezone(lake: Commits | None, settings_file: Path | None = None, explicit: str | None = None) -> str:
    """Return a reader's zone: `explicit`, or else the project's, or else the one that `lake` records, or else UTC.

    Raises:
        RejectError: `explicit` is no time zone.
        SettingsError: `settings_file` is invalid.
    """
    if explicit is not None:
        return check_timezone(explicit)
    if project_zone := read_project_timezone(settings_file):
        return project_zone
    if lake is None:
        return "UTC"
    return _read_record(ProgressStore(lake.storage, lake.list_positions()))


def record_timezone(lake: Commits, timezone: str) -> None:
    """Record the project's zone unless the lake has it.

    Raises:
        FencedError: Another process has recorded a zone in the meantime, or the handle's guard objects.
        RetryError: The storage failed.
    """
    lake.catch_up()
    store = ProgressStore(lake.storage, lake.list_positions())
    if _read_record(store) != timezone:
        lake.write({}, [store.update_state(*_ZONE_POSITION, timezone.encode())])


def read_catalog_zone(store: ProgressStore) -> str | None:
    """Return the project's zone as the jobs' catalog has last followed it, or None if that is not recorded."""
    return store.read_state(*CATALOG_ZONE_POSITION).decode() or None


def adopt_catalog_zone(lake: Commits, timezone: str) -> str:
    """Return the catalog's zone. That of an earlier release has none, and gets `timezone` without moving any table.

    Raises:
        FencedError: Another process has recorded a zone in the meantime, or the handle's guard objects.
        RetryError: The storage failed.
    """
    store = ProgressStore(lake.storage, lake.list_positions())
    if (catalog_zone := read_catalog_zone(store)) is not None:
        return catalog_zone
    if store.get_transaction(CATALOG_POSITION) > 0:  # Otherwise the first registration makes the record.
        lake.write({}, [store.update_state(*CATALOG_ZONE_POSITION, timezone.encode())])
    return timezone


def _read_record(store: ProgressStore) -> str:
    return store.read_state(*_ZONE_POSITION).decode() or "UTC"
