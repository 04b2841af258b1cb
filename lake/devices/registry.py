"""The register of devices: what people say of them, kept in the lake and asked like everything else in it.

    edgewater_devices   a device's name, site, owner, position, whether it is `expected`, and labels (`label_kind`)
    edgewater_limits    of a device's reading, or of all devices' (`*`), the unit and the limits

Both are partial rows: one for each change, in which null means unchanged and an empty text clears; the last value of
each column counts. The view `devices` has every device that ever sent a row, `device_readings` the readings with what
is known of their device, and their unit.

**Delivery**: a change is one transaction; who appends to the tables in a transaction of his own changes the same.
**Bounds**: LABELS_MAX labels.
"""

from __future__ import annotations

import difflib
import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from edgewater.errors import LimitError, RejectError, quoted
from lake.devices.registry_tables import ALL, DEVICES, LIMITS, PLAIN, devices_schema, get_labels, limits_schema

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.snapshot import Snapshot

__all__ = [
    "ALL",
    "PLAIN",
    "Entry",
    "change",
    "known_devices",
    "register_version",
    "registered",
    "registered_names",
    "with_units",
]

LABELS_MAX = 100
_ANSWERS = {"yes": "yes", "true": "yes", "1": "yes", "no": "no", "false": "no", "0": "no"}
_LABEL = re.compile(r"label\.([a-z][a-z0-9_]{0,40})")
_READING = re.compile(r"(.{1,128})\.(unit|low|high)", re.DOTALL)


@dataclass(slots=True)
class Entry:
    """What is registered of a device: key as people write it (`site`, `label.kind`, `temperature.unit`) -> value."""

    changed_at: datetime | None = None
    values: dict[str, str] = field(default_factory=dict)


def registered(snapshot: Snapshot, devices: str | list[str] | None = None) -> dict[str, Entry]:
    """The register, by device; or what it has of one or some `devices`, and of ALL."""
    names = [] if devices is None else [ALL, *([devices] if isinstance(devices, str) else devices)]
    where = f"WHERE device IN ({', '.join('?' * len(names))})" if names else ""
    found = defaultdict[str, Entry](Entry)
    for table in (DEVICES, LIMITS):
        if table not in snapshot.tables:
            continue
        rows = snapshot.query(f"FROM {table} {where}", names).arrow()
        entries = [found[name] for name in rows["device"].to_pylist()]
        changed = rows["changed_at"].combine_chunks().dictionary_encode(null_encoding="encode")
        times = changed.dictionary.to_pylist()
        for entry, at in zip(entries, map(times.__getitem__, changed.indices.to_pylist()), strict=True):
            if at is not None and (entry.changed_at is None or at > entry.changed_at):
                entry.changed_at = at
        before = [f"{name}." for name in rows["reading"].to_pylist()] if table == LIMITS else [""] * len(entries)
        for name in rows.column_names:
            if name not in ("device", "reading", "changed_at") and rows[name].null_count < len(entries):
                key = name.replace("label_", "label.", 1)
                for entry, reading, value in zip(entries, before, rows[name].to_pylist(), strict=True):
                    if value:
                        entry.values[reading + key] = value
    return dict(sorted(found.items()))


def registered_names(snapshot: Snapshot) -> set[str]:
    """The keys of `registered`."""
    tables = [f"SELECT device FROM {table}_partials" for table in (DEVICES, LIMITS) if table in snapshot.tables]  # noqa: S608
    return {*snapshot.query(" UNION ALL ".join(tables)).arrow()["device"].to_pylist()} if tables else set()


def register_version(snapshot: Snapshot) -> tuple[int | None, ...]:
    """Another one whenever the register has changed."""
    return tuple(map(snapshot.versions.get, (DEVICES, LIMITS)))


def with_units(snapshot: Snapshot, rows: pa.Table) -> pa.Table:
    """An answer for people: readings with a column `unit`, and a column that has a reading's name with its unit."""
    if LIMITS not in snapshot.tables or "unit" in rows.column_names or len({*rows.column_names}) < rows.num_columns:
        return rows
    units = defaultdict[str, dict[str, str]](dict)
    for row in snapshot.query(f"SELECT reading, device, unit FROM {LIMITS} WHERE unit != ''").dicts():  # noqa: S608
        units[row["reading"]][row["device"]] = row["unit"]
    devices = [*map(str, rows["device"].to_pylist())] if "device" in rows.column_names else [None] * rows.num_rows

    def unit(device: str | None, reading: str) -> str | None:
        if device is None:  # of any device, so only where all agree
            return units[reading].get(ALL) if len({*units[reading].values()}) == 1 else None
        return units[reading].get(device) or units[reading].get(ALL)

    if {"name", "value"} <= {*rows.column_names}:
        found = [*map(unit, devices, map(str, rows["name"].to_pylist()))]
        return rows.add_column(rows.column_names.index("value") + 1, "unit", [found]) if any(found) else rows
    of_columns = {name: {unit(device, name) for device in {*devices}} for name in rows.column_names}
    return rows.rename_columns([f"{n} ({u.pop()})" if len(u) == 1 and all(u) else n for n, u in of_columns.items()])


def known_devices(entries: Mapping[str, Entry]) -> Callable[[str], Mapping[str, str]]:
    """What the register says of a device by its name, with what holds for all."""
    every = entries[ALL].values if ALL in entries else {}
    known = {name: {**every, **entry.values} for name, entry in entries.items()}
    return lambda device: known.get(device, every)


def change(lake: Commits, changes: Mapping[str, Mapping[str, str]], now: datetime) -> None:
    """Set values (device -> key -> value, empty to clear) in one transaction. RejectError: there is no such key."""
    devices, limits, labels = [], dict[tuple[str, str], dict[str, Any]](), dict[str, None]()
    known = _labels(lake.snapshot())
    for device, values in changes.items():
        row = {"device": device, "changed_at": now}
        for key, value in values.items():
            if key in PLAIN:
                row[key] = _yes_or_no(value) if key == "expected" and value else value
            elif match := _LABEL.fullmatch(key):
                labels[match[1]] = None
                row[f"label_{match[1]}"] = value
            elif (match := _READING.fullmatch(key)) and match[1] != "label":
                _check_limit(key, match[2], value)
                one = limits.setdefault((device, match[1]), {"device": device, "reading": match[1], "changed_at": now})
                one[match[2]] = value
            else:
                raise RejectError(f"there is no {key}; {_meant(key, known)}")
        if len(row) > 2:
            devices.append(row)
    if len(labels.keys() | known) > LABELS_MAX:
        raise LimitError("labels of devices", len(labels.keys() | known), LABELS_MAX, "use those that are there")
    appends = {}
    if devices:
        appends[DEVICES] = pa.Table.from_pylist(devices, devices_schema(labels))
    if limits:
        appends[LIMITS] = pa.Table.from_pylist([*limits.values()], limits_schema())
    if appends:
        lake.write(appends)


def _labels(snapshot: Snapshot) -> set[str]:
    return get_labels(snapshot.stored_columns(DEVICES))


def _check_limit(key: str, what: str, value: str) -> None:
    if what == "unit" or not value:
        return
    try:
        is_number = math.isfinite(float(value))
    except ValueError:
        is_number = False
    if not is_number:
        raise RejectError(f"{key}={quoted(value)} is no number")


def _yes_or_no(value: str) -> str:
    if value.lower() not in _ANSWERS:
        raise RejectError(f"expected={quoted(value)} is neither yes nor no")
    return _ANSWERS[value.lower()]


def _meant(key: str, labels: Iterable[str]) -> str:
    keys = [*PLAIN, *(f"label.{name}" for name in sorted(labels))]
    near = difflib.get_close_matches(key, keys, n=1)
    return (
        f"did you mean {near[0]}?"
        if near
        else (f"set {', '.join(PLAIN)}, label.NAME, or of a reading its unit, low or high: temperature.unit=°C")
    )
