"""All devices of a stack in one list: what bridges and mappings hear now, together with what the tables have."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path
from typing import Any

from edgewater.text.units import age

from .reader import lake_of, look
from .report import observe

__all__ = ["device_list"]


def device_list(directory: Path, shown: int | None = None) -> tuple[list[dict[str, Any]], datetime | None]:
    """Each device with `seen_at` (Unix seconds), `rows`, `readings` and `trouble`: silent ones first, then those with a
    trouble, the others as they were seen last; and from when on rows were counted, None: all. StopError: no stack.
    What the `register` says comes with the first `shown`, or with all."""
    import lake
    from lake.devices.last_seen import SeenDevice, seen_devices
    from lake.devices.registry import ALL, known_devices, registered, registered_names
    from lake.lazy_imports.deferred_pandas import pandas_later
    from lake.stores.paths import IDENTITY

    now = look(directory, dict)
    heard = {one["device"]: one for one in observe(now, None)["devices"]["devices"]}
    place = lake_of(directory, now)
    landed: dict[str, SeenDevice] = {}
    names, since, snapshot = set[str](), None, None
    if "://" in place or (Path(place) / IDENTITY).exists():
        pandas_later()
        snapshot = lake.open(place).snapshot()
        (landed, since), names = seen_devices(snapshot), registered_names(snapshot)
    found = list[dict[str, Any]]()
    for name in sorted([*landed, *names.union(heard).difference(landed)]):
        if name in ("", ALL):
            continue
        live, stored = heard.get(name), landed.get(name)
        last = None if stored is None else stored.last_at
        found.append(
            {
                "device": name,
                "seen_at": last if live is None or live["seen_at"] is None else live["seen_at"],
                "rows": max(0 if live is None else live["rows"], 0 if stored is None else stored.rows),
                "readings": [] if stored is None else stored.readings,
                "silent": live is not None and live["silent"],
                "trouble": "" if live is None else _trouble(live),
            }
        )
    found.sort(key=lambda one: (not one["silent"], not one["trouble"], -(one["seen_at"] or 0)))
    if snapshot is not None:
        known = known_devices(registered(snapshot, None if shown is None else [one["device"] for one in found[:shown]]))
        for one in found[:shown]:
            if values := known(one["device"]):
                one["register"] = values
    return found, since


def _trouble(one: dict[str, Any]) -> str:
    if one["silent"]:
        return "silent" + (f": usually heard every {age(one['usual_s'])}" if one["usual_s"] else "")
    if one["problem"] and not one["ended"]:
        return str(one["problem"])
    return f"{one['rows_dropped']:,} rows dropped" if one["rows_dropped"] else ""
