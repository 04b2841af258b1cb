"""The list of `edgewater devices` for pages that ask again and again: found, sorted and cut here, not in the browser.

**Bounds**: the list is made anew KEPT_S, and ten times as long as it took, after the last one. Pages get that one
meanwhile, unless nobody has asked for OLD_S more.
"""

from __future__ import annotations

import threading
import time
from pathlib import Path
from typing import Any, NamedTuple

from edgewater.errors import EdgewaterError
from edgewater_server.status.device_list import device_list

__all__ = ["KnownDevices"]

KEPT_S = 5.0
OLD_S = 60.0
ROWS_MAX = 1000


class _Known(NamedTuple):
    """The devices by name, in their order; of each the text that is searched; from when on rows were counted; and until
    when the list is good."""

    devices: dict[str, dict[str, Any]]
    texts: list[str]
    since: float | None
    until_s: float


class KnownDevices:
    """Of the stack in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._known: _Known | None = None
        self._lock = threading.Lock()

    def all(self) -> list[dict[str, Any]]:
        """As `device_list` has them. StopError: no stack."""
        return [*self._newest().devices.values()]

    def _newest(self) -> _Known:
        known, now_s = self._known, time.monotonic()
        if known is None or now_s >= known.until_s + OLD_S:
            return self._renewed()
        if now_s >= known.until_s and not self._lock.locked():
            threading.Thread(target=self._renew, name="console-devices", daemon=True).start()
        return known

    def _renew(self) -> None:
        try:
            self._renewed()
        except (EdgewaterError, OSError):
            self._known = None  # who asks next is told why

    def _renewed(self) -> _Known:
        """A good list: somebody may have been first."""
        with self._lock:
            known, began_s = self._known, time.monotonic()
            if known is None or began_s >= known.until_s:
                found, since = device_list(self._directory)
                texts = [
                    " ".join([one["device"], *one["readings"], *one.get("register", {}).values()]).casefold()
                    for one in found
                ]
                ended_s = time.monotonic()
                known = self._known = _Known(
                    {one["device"]: one for one in found},
                    texts,
                    None if since is None else since.timestamp(),
                    ended_s + KEPT_S + 10 * (ended_s - began_s),
                )
            return known

    def found(self, text: str, state: str, rows: int) -> dict[str, Any]:
        """The first `rows` whose name, or one of whose readings, has `text` in it; `state` is `trouble`, `silent` or
        nothing. With how many there are in each state."""
        known, words = self._newest(), text.casefold().split()
        among = [
            one
            for one, searched in zip(known.devices.values(), known.texts, strict=True)
            if all(word in searched for word in words)
        ]
        states = {
            "": among,
            "trouble": [one for one in among if one["silent"] or one["trouble"]],
            "silent": [one for one in among if one["silent"]],
        }
        chosen = states.get(state, among)
        return {
            "devices": chosen[: max(0, min(rows, ROWS_MAX))],
            "count": len(chosen),
            "states": {name: len(found) for name, found in states.items()},
            "since": known.since,
        }

    def forget(self) -> None:
        """The register has changed."""
        with self._lock:
            self._known = None

    def units(self, name: str) -> dict[str, str]:
        """Of the readings of the device called `name`, by the last list."""
        known = self._known
        registered = {} if known is None else known.devices.get(name, {}).get("register", {})
        return {key.removesuffix(".unit"): value for key, value in registered.items() if key.endswith(".unit")}

    def one(self, name: str) -> dict[str, Any] | None:
        """The device called `name`."""
        return self._newest().devices.get(name)
