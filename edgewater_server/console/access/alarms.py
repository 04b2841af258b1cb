"""Choose the alarms that a limited viewer sees, and remove from them what may be about other devices.

They see the alarms of their devices, and that of a silent site if all its devices are theirs. They never see built-in
alarms, receivers, notes, or the names of other users.
"""

from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime
from functools import cache
from itertools import islice
from typing import Any

from edgewater_server.alarms.definition.config_types import RuleKind
from edgewater_server.alarms.tracking.redaction import redact_alarm
from edgewater_server.alarms.tracking.table import ALARMS, LISTED_MAX, read_mutes, remove_start_time
from lake.devices.registry import read_registry
from lake.snapshots.internal_snapshot import InternalSnapshot


def list_visible_alarms(
    snapshot: InternalSnapshot, since: datetime, device: str | None, visible: frozenset[str]
) -> list[dict[str, Any]]:
    """Return a limited viewer's version of `list_alarms()`. Hidden alarms do not count towards its limit."""
    return list(islice(_query_alarms(snapshot, since, device, visible), LISTED_MAX))


def list_open_alarms(snapshot: InternalSnapshot, visible: frozenset[str]) -> list[dict[str, Any]]:
    """Return all of a limited viewer's open alarms, the critical ones first."""
    return [alarm for alarm in _query_alarms(snapshot, None, None, visible) if alarm["state"] == "raised"]


def _query_alarms(
    snapshot: InternalSnapshot, since: datetime | None, device: str | None, visible: frozenset[str]
) -> Iterator[dict[str, Any]]:
    if ALARMS not in snapshot.tables:
        return

    # The list of devices only saves work. It is `restrict_alarms()` that decides.
    devices = ["", *visible] if device is None else [device]
    sql = f"""FROM {ALARMS} WHERE (state = 'raised' OR changed_at > ?::TIMESTAMPTZ) AND device IN ?
        ORDER BY state != 'raised', state = 'raised' AND severity != 'critical', alarm DESC"""
    batches = snapshot.query(sql, [since, devices]).arrow().to_batches(LISTED_MAX)
    mutes = read_mutes(snapshot, datetime.now(UTC))
    rows = (mutes.apply(row) for batch in batches for row in batch.to_pylist())

    for alarm in restrict_alarms(snapshot, rows, visible):
        if alarm["state"] == "raised" and alarm["closed_by"]:  # The service has not ended it yet.
            alarm.update(state="ended", until=alarm["closed"])
        alarm["text"] = remove_start_time(alarm["text"] or "")
        yield alarm


def restrict_alarms(
    snapshot: InternalSnapshot, rows: Iterable[Mapping[str, Any]], visible: frozenset[str]
) -> Iterator[dict[str, Any]]:
    """Yield redacted copies of those rows of the table of alarms that a viewer of the `visible` devices may see."""
    get_own_groups = cache(lambda: _list_own_groups(snapshot, visible))
    for row in rows:
        if row["device"]:
            is_visible = row["device"] in visible
        else:
            is_visible = row["kind"] == RuleKind.NO_DATA and _get_group(row) in get_own_groups()
        if is_visible:
            yield redact_alarm(row)


def _get_group(row: Mapping[str, Any]) -> tuple[str, str]:
    # A rule may group by a label instead of the site. Only the first word of the subject says which.
    key = (row["subject"] or "site").partition(" ")[0]
    return key.lower(), row["site"]


def _list_own_groups(snapshot: InternalSnapshot, visible: frozenset[str]) -> set[tuple[str, str]]:
    """Return the registry's keys and values that only visible devices have."""
    own: set[tuple[str, str]] = set()
    foreign: set[tuple[str, str]] = set()
    for device, entry in read_registry(snapshot).items():
        groups = own if device in visible else foreign
        groups.update((key.removeprefix("label."), value) for key, value in entry.values.items())
    return own - foreign
