"""Find the settings that still use a reading's old name, which `correct-readings --rename` leaves to the user.

They are not changed, because other devices, and rows outside the period, may still have that name.
"""

import json
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.errors import quote_value
from edgewater.settings.toml_file import TomlFile
from edgewater.text.escaping import escape_text
from edgewater_server.cli.device_periods import NAMES_SHOWN
from edgewater_server.console.dashboards.store import DashboardCache
from lake.devices.registry import ALL_DEVICES, make_metadata_lookup, read_registry

if TYPE_CHECKING:
    from lake.devices.period_correction import SelectedSeries
    from lake.snapshots.internal_snapshot import InternalSnapshot


def describe_old_name_uses(
    snapshot: InternalSnapshot, selected: Sequence[SelectedSeries], new_name: str, settings_file: Path | None
) -> list[str]:
    """Return the lines that tell the user where the old name remains."""
    names = {series.name for series in selected}
    commands = _list_registry_commands(snapshot, selected, new_name)

    uses = [f"the registry; to give the new name its settings, run: {command}" for command in commands[:NAMES_SHOWN]]
    if len(commands) > NAMES_SHOWN:
        uses.append(f"{len(commands) - NAMES_SHOWN:,} more entries of the registry; see `edgewater devices export`")
    if settings_file is not None:
        uses += _list_rules(settings_file, names)
    for dashboard in DashboardCache().read(snapshot).values():
        if any(_uses_name(panel, names) for panel in json.loads(dashboard.document).get("panels", ())):
            uses.append(f"dashboard {quote_value(dashboard.name)}")
    for entry in snapshot.catalog:
        if _has_name_in_sql(entry.query, names):
            uses.append(f"the query {entry.name} of job {entry.job_name}")

    lines = ["Only stored rows are renamed. Change the sender too, and any Python step that uses the old name."]
    if uses:
        lines.append("These use the old name, and will not apply to the renamed rows until you change them:")
    return lines + [f"  {escape_text(use)}" for use in uses]


def _list_registry_commands(snapshot: InternalSnapshot, selected: Sequence[SelectedSeries], new_name: str) -> list[str]:
    """Return the commands that set what the old name has and the new one lacks, in the entries that it comes from."""
    entries = read_registry(snapshot)
    get_values = make_metadata_lookup(entries)

    changes: dict[str, dict[str, str]] = {}
    for series in selected:
        values = get_values(series.device)
        for key, value in values.items():
            name, _, setting = key.rpartition(".")
            new_key = f"{new_name}.{setting}"
            if name == series.name != "label" and new_key not in values:
                is_default = ALL_DEVICES in entries and entries[ALL_DEVICES].values.get(key) == value
                changes.setdefault(ALL_DEVICES if is_default else series.device, {})[new_key] = value

    return [
        shlex.join(["edgewater", "devices", "set", device, *(f"{key}={value}" for key, value in values.items())])
        for device, values in sorted(changes.items())
    ]


def _list_rules(settings_file: Path, names: set[str]) -> Iterator[str]:
    # The parsed rules would need the secrets of their receivers, which this command's environment may lack.
    rules = TomlFile.read(settings_file).tables.get("alarms")
    for rule in rules if isinstance(rules, list) else ():
        if isinstance(rule, dict) and "stream" not in rule and _uses_name(rule, names):
            yield f"alarm {quote_value(rule.get('name', ''))} in {settings_file}"


def _uses_name(settings: Mapping[str, Any], names: set[str]) -> bool:
    """Return True if an alarm rule or a panel has one of `names`."""
    readings = [settings.get("reading"), *settings.get("readings", ())]
    return any(name in readings for name in names) or _has_name_in_sql(str(settings.get("sql", "")), names)


def _has_name_in_sql(sql: str, names: set[str]) -> bool:
    """Return True if one of `names` is a word of `sql`, as in a string or as a column of `wide`."""
    return any(re.search(rf"(?<!\w){re.escape(name)}(?!\w)", sql, re.IGNORECASE) for name in names)
