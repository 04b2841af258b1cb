"""The device registry: metadata that users attach to devices, stored in the lake and queryable with SQL.

    edgewater_devices   a device's name, site, owner, position, whether it is `expected`, and labels (`label_kind`)
    edgewater_limits    the unit, kind, restarts, colors and limits of a reading, for one device or for all (`*`)

Both tables hold one partial row per change, and the last value of each column wins. Null means unchanged, and an empty
string clears a value. The view `devices` has every device that has sent a reading or is registered. The view
`device_readings` joins the readings with their device's metadata and their unit (see `registry_tables.py`).

Guarantees: a change is one transaction. Appending to the tables in a user's own transaction has the same effect.

Limits: there are at most `LABELS_MAX` labels.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING

import pyarrow as pa

from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.protocol.names import get_gateway
from edgewater.text.suggestions import find_closest_name
from lake.devices.customer_marks import NO_MARKS, MarksUpdate
from lake.devices.expectation import RETIRED, is_retired, may_be_silent
from lake.devices.reading_settings import (
    CounterRestarts,
    ReadingKind,
    find_setting_key,
    list_registry_names,
    names_a_counter,
    parse_limit,
)
from lake.devices.state_colours import parse_state_colours
from lake.views.inheritance import inherit_values
from lake.views.registry_tables import (
    ALL_DEVICES,
    DEVICE_FIELDS,
    DEVICES,
    LIMITS,
    devices_schema,
    get_labels,
    limits_schema,
)

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.snapshots.internal_snapshot import InternalSnapshot

__all__ = [
    "ALL_DEVICES",
    "DEVICE_FIELDS",
    "NotACounterError",
    "RegistryEntry",
    "UnknownKeyError",
    "apply_changes",
    "get_existing_labels",
    "get_registry_version",
    "make_metadata_lookup",
    "parse_value",
    "read_registered_names",
    "read_registry",
    "read_used_keys",
    "update_registry",
]

LABELS_MAX = 100
_BOOLEAN_WORDS = {"yes": "yes", "true": "yes", "1": "yes", "no": "no", "false": "no", "0": "no"}
_LABEL = re.compile(r"label\.([a-z][a-z0-9_]{0,40})")
_READING = re.compile(r"(.{1,128})\.(unit|kind|restarts|colors|low|high)", re.DOTALL)


class UnknownKeyError(RejectError):
    """The registry has no such key. `advice` says what to write instead."""

    def __init__(self, key: str, advice: str) -> None:
        super().__init__(f"there is no {key}; {advice}")
        self.advice = advice


class NotACounterError(RejectError):
    """A change says when a reading of `device` restarts, but that reading is no counter."""

    def __init__(self, device: str, reading: str) -> None:
        super().__init__(
            f"{reading}.restarts is only for counters, and {quote_value(reading)} is none; "
            f"check its name, or also set {reading}.kind=counter"
        )
        self.device = device


@dataclass(slots=True)
class RegistryEntry:
    """One device's metadata. `values` uses the keys that users type, such as `site`, `label.kind` and
    `temperature.unit`.
    """

    changed_at: datetime | None = None
    values: dict[str, str] = field(default_factory=dict)


def read_registry(snapshot: InternalSnapshot, devices: str | list[str] | None = None) -> dict[str, RegistryEntry]:
    """Return the registry's entries by device.

    If `devices` is given, return only their entries, those of their gateways, and that of `ALL_DEVICES`.
    """
    names = _list_relevant_names(devices)
    placeholders = ", ".join("?" * len(names))
    where = f"WHERE device IN ({placeholders})" if names else ""

    by_device = defaultdict[str, RegistryEntry](RegistryEntry)
    for table in _list_stored_tables(snapshot):
        rows = snapshot.query(f"FROM {table} {where}", names).arrow()
        entries = [by_device[name] for name in rows["device"].to_pylist()]
        _add_change_times(entries, rows)
        _add_values(entries, rows, table)

    return dict(sorted(by_device.items()))


def _list_relevant_names(devices: str | list[str] | None) -> list[str]:
    """Return the names of the entries from which `devices` get their values. An empty list stands for all entries."""
    if devices is None:
        return []

    names = [devices] if isinstance(devices, str) else devices
    gateways = {get_gateway(name) for name in names} - {""}
    return [ALL_DEVICES, *names, *gateways]


def _list_stored_tables(snapshot: InternalSnapshot) -> list[str]:
    """Return the registry's tables that exist. Each is created by its first change."""
    return [table for table in (DEVICES, LIMITS) if table in snapshot.tables]


def _add_change_times(entries: list[RegistryEntry], rows: pa.Table) -> None:
    """Advance the `changed_at` of each entry to that of its row."""
    # Creating a datetime is slow, and all rows of an import have the same time, so each time is converted once.
    encoded = rows["changed_at"].combine_chunks().dictionary_encode(null_encoding="encode")
    distinct_times = encoded.dictionary.to_pylist()

    for entry, index in zip(entries, encoded.indices.to_pylist(), strict=True):
        changed_at = distinct_times[index]
        if changed_at is not None and (entry.changed_at is None or changed_at > entry.changed_at):
            entry.changed_at = changed_at


def _add_values(entries: list[RegistryEntry], rows: pa.Table, table: str) -> None:
    """Give each entry the values of its row, under the keys that users type."""
    prefixes = [""] * len(entries)
    if table == LIMITS:
        prefixes = [f"{reading}." for reading in rows["reading"].to_pylist()]

    for column in rows.column_names:
        is_unused = rows[column].null_count == len(entries)
        if is_unused or column in ("device", "reading", "changed_at"):
            continue

        key = _get_key(column)
        for entry, prefix, value in zip(entries, prefixes, rows[column].to_pylist(), strict=True):
            if value:  # An empty string has cleared the value.
                entry.values[prefix + key] = value


def _get_key(column: str) -> str:
    return column.replace("label_", "label.", 1)


def read_used_keys(snapshot: InternalSnapshot) -> dict[str, set[str]]:
    """Return the fields and labels that each entry has ever had, including those that have been cleared."""
    if DEVICES not in snapshot.tables:
        return {}

    rows = snapshot.query(f"FROM {DEVICES}").arrow().drop_columns("changed_at")
    used_keys = {}
    for row in rows.to_pylist():
        device = row.pop("device")
        used_keys[device] = {_get_key(column) for column, value in row.items() if value is not None}
    return used_keys


def read_registered_names(snapshot: InternalSnapshot) -> set[str]:
    """Return the names of all entries in the registry."""
    selects = [f"SELECT device FROM {table}_partials" for table in _list_stored_tables(snapshot)]  # noqa: S608 - constants
    if not selects:
        return set()  # Nothing has been registered yet.

    rows = snapshot.query(" UNION ALL ".join(selects)).arrow()
    return set(rows["device"].to_pylist())


def get_registry_version(snapshot: InternalSnapshot) -> tuple[int | None, ...]:
    """Return a value that changes whenever the registry changes."""
    versions = snapshot.versions
    return versions.get(DEVICES), versions.get(LIMITS)


def make_metadata_lookup(entries: Mapping[str, RegistryEntry]) -> Callable[[str], Mapping[str, str]]:
    """Return a function that gives a device's metadata by its name, including the defaults for all devices.

    A child inherits from its gateway (see `inheritance.py`). While a gateway is retired or not expected, so are its
    children.
    """
    defaults = entries[ALL_DEVICES].values if ALL_DEVICES in entries else {}
    by_device = {name: {**defaults, **entry.values} for name, entry in entries.items()}

    def get_values(device: str) -> Mapping[str, str]:
        values = by_device.get(device, defaults)
        gateway = get_gateway(device)
        if not gateway:
            return values  # Only a child inherits.

        own = entries[device].values if device in entries else {}
        gateway_values = by_device.get(gateway, defaults)
        if may_be_silent(gateway_values) and not is_retired(values):
            own = {**own, "expected": gateway_values["expected"]}

        gateway_own = entries[gateway].values if gateway in entries else {}
        return inherit_values(own, gateway_own, defaults)

    return get_values


def apply_changes(
    entries: Mapping[str, RegistryEntry], changes: Mapping[str, Mapping[str, str]]
) -> dict[str, RegistryEntry]:
    """Return the entries as they will be after `changes` (device -> key -> value). Nothing is stored."""
    changed = dict(entries)
    for device, new_values in changes.items():
        values = {**entries.get(device, RegistryEntry()).values, **new_values}
        changed[device] = RegistryEntry(values={key: value for key, value in values.items() if value})
    return changed


def update_registry(
    lake: Commits, changes: Mapping[str, Mapping[str, str]], now: datetime, marks: MarksUpdate = NO_MARKS
) -> None:
    """Set values (device -> key -> value) and store `marks` in one transaction. An empty value clears its key.

    Raise RejectError for an unknown key, an invalid value or a low limit above the high one, and NotACounterError for
    `restarts` without a counter.
    """
    snapshot = lake.snapshot()
    existing_labels = get_existing_labels(snapshot)
    rows = _ChangeRows(now)
    for device, values in changes.items():
        for key, text in values.items():
            rows.add(device, key, parse_value(device, key, text, existing_labels))
    _check_reading_settings(snapshot, rows.by_reading)

    label_count = len(rows.labels.keys() | existing_labels)
    if label_count > LABELS_MAX:
        raise LimitError("labels of devices", label_count, LABELS_MAX, "use those that are there")

    if appends := rows.build_tables():
        lake.write(appends | marks.build_tables(now), marks.links)


def _check_reading_settings(snapshot: InternalSnapshot, changes: Mapping[tuple[str, str], Mapping[str, str]]) -> None:
    """Refuse `changes` ((device, reading) -> setting -> value) that contradict the other settings of a reading."""
    with_restarts = [key for key, settings in changes.items() if settings.get("restarts")]
    with_limits = [key for key, settings in changes.items() if "low" in settings or "high" in settings]
    if not with_restarts and not with_limits:
        return

    by_device = defaultdict[str, dict[str, str]](dict)
    for (device, reading), settings in changes.items():
        by_device[device] |= {f"{reading}.{setting}": value for setting, value in settings.items()}
    needs_all_entries = len(by_device) > 1 or ALL_DEVICES in by_device
    entries = apply_changes(read_registry(snapshot, None if needs_all_entries else [*by_device]), by_device)
    get_values = make_metadata_lookup(entries)

    def list_affected(device: str) -> Iterable[str]:
        return entries if device == ALL_DEVICES else [device]

    for device, reading in with_restarts:
        if not any(names_a_counter(get_values(name), reading) for name in list_affected(device)):
            raise NotACounterError(device, reading)

    columns_by_name = _list_columns_by_name(snapshot)
    for device, reading in with_limits:
        for name in list_affected(device):
            values = get_values(name)
            for stream, column in [("", reading), *columns_by_name[reading]]:
                _check_order_of_limits(name, stream, column, values)


def _list_columns_by_name(snapshot: InternalSnapshot) -> defaultdict[str, list[tuple[str, str]]]:
    """Return the tables and columns that each name in the registry applies to, such as `rms` or `vibration.rms`."""
    columns = defaultdict(list)
    for table in snapshot.tables:
        for column in snapshot.columns(table):
            for name in list_registry_names(table, column.name):
                columns[name].append((table, column.name))
    return columns


def _check_order_of_limits(device: str, stream: str, reading: str, values: Mapping[str, str]) -> None:
    low_key, high_key = (find_setting_key(values, stream, reading, setting) for setting in ("low", "high"))
    if low_key is None or high_key is None:
        return

    low, high = parse_limit(values[low_key]), parse_limit(values[high_key])
    if low is not None and high is not None and low > high:
        raise RejectError(
            f"{low_key}={values[low_key]} is above {high_key}={values[high_key]} for {quote_value(device)}, "
            "so every value would be out of limits; change one of them"
        )


class _ChangeRows:
    """The partial rows of one change: one for each device, and one for each of its readings."""

    def __init__(self, changed_at: datetime) -> None:
        self._changed_at = changed_at
        self._by_device = defaultdict[str, dict[str, str]](dict)
        self.by_reading = defaultdict[tuple[str, str], dict[str, str]](dict)
        """The changed settings, by device and reading."""
        self.labels: dict[str, None] = {}
        """The labels that the change sets, in the order of their columns."""

    def add(self, device: str, key: str, value: str) -> None:
        if key in DEVICE_FIELDS:
            self._by_device[device][key] = value
        elif match := _LABEL.fullmatch(key):
            label = match[1]
            self.labels[label] = None
            self._by_device[device][f"label_{label}"] = value
        else:
            reading, _, setting = key.rpartition(".")
            self.by_reading[device, reading][setting] = value

    def build_tables(self) -> dict[str, pa.Table]:
        """Return the rows to append, by table."""
        device_rows = [
            {"device": device, "changed_at": self._changed_at, **values} for device, values in self._by_device.items()
        ]
        limit_rows = [
            {"device": device, "reading": reading, "changed_at": self._changed_at, **values}
            for (device, reading), values in self.by_reading.items()
        ]

        tables = {}
        if device_rows:
            tables[DEVICES] = pa.Table.from_pylist(device_rows, devices_schema(self.labels))
        if limit_rows:
            tables[LIMITS] = pa.Table.from_pylist(limit_rows, limits_schema())
        return tables


def get_existing_labels(snapshot: InternalSnapshot) -> set[str]:
    """Return the names of the labels that any device has had."""
    return get_labels(snapshot.stored_columns(DEVICES))


def parse_value(device: str, key: str, value: str, labels: Iterable[str]) -> str:
    """Return a value as it is stored. Raise UnknownKeyError, which may suggest one of `labels`, or RejectError."""
    if key == "expected" and value:
        return _parse_expected(device, value)
    if key in DEVICE_FIELDS or _LABEL.fullmatch(key):
        return value  # These are free text.

    match = _READING.fullmatch(key)
    if not match or match[1] == "label":
        raise UnknownKeyError(key, _suggest_key(key, labels))

    reading, setting = match.groups()
    if not value or setting == "unit":
        return value  # Any setting can be cleared, and a unit is free text.
    if setting == "kind":
        return _parse_kind(reading, value)
    if setting == "restarts":
        return _parse_restarts(reading, value)
    if setting == "colors":
        parse_state_colours(value)
        return value

    if parse_limit(value) is None:
        raise RejectError(f"{key}={quote_value(value)} is not a number")
    return value


def _parse_kind(reading: str, value: str) -> str:
    if value.lower() in list(ReadingKind):
        return value.lower()
    if find_closest_name(reading, ["label"], similarity_min=0.8):
        raise UnknownKeyError(f"{reading}.kind", "did you mean label.kind?")
    raise RejectError(
        f"{reading}.kind={quote_value(value)} is neither counter nor state; leave it empty for a measurement"
    )


def _parse_restarts(reading: str, value: str) -> str:
    if value.lower() in list(CounterRestarts):
        return value.lower()
    if find_closest_name(reading, ["label"], similarity_min=0.8):
        raise UnknownKeyError(f"{reading}.restarts", "did you mean label.restarts?")
    raise RejectError(
        f"{reading}.restarts={quote_value(value)} is neither never (a lifetime total) nor daily; "
        "leave it empty for a counter that restarts at other times"
    )


def _parse_expected(device: str, value: str) -> str:
    if value.lower() == RETIRED:
        if device == ALL_DEVICES:
            raise RejectError("devices are retired one by one: edgewater devices remove NAME")
        return RETIRED

    if value.lower() not in _BOOLEAN_WORDS:
        raise RejectError(f"expected={quote_value(value)} is neither yes nor no")
    return _BOOLEAN_WORDS[value.lower()]


def _suggest_key(key: str, labels: Iterable[str]) -> str:
    if key == "kind":
        return "write label.kind for the kind of a device, or READING.kind for that of a reading: energy.kind=counter"
    if key == "restarts":
        return "write READING.restarts for a counter: energy.restarts=never"

    reading, _, setting = key.rpartition(".")
    if reading and reading != "label" and find_closest_name(setting, ["restarts", "resets"], similarity_min=0.8):
        return f"did you mean {reading}.restarts?"
    if reading != "label" and setting in ("color", "colors", "colour", "colours"):
        return f"write {reading or 'READING'}.colors=RUN:green,JAM:red"

    keys = [*DEVICE_FIELDS, *(f"label.{name}" for name in sorted(labels))]
    if closest := find_closest_name(key, keys, similarity_min=0.6):
        return f"did you mean {closest}?"
    return (
        f"set {', '.join(DEVICE_FIELDS)}, label.NAME, or a reading's unit, kind, restarts, colors, low or high: "
        "temperature.unit=°C"
    )
