"""Turn the names in files into device names, in the same way for an import and for its preview."""

from __future__ import annotations

import hashlib
import logging
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from edgewater import limits
from edgewater.errors import RejectError, StopError
from edgewater.protocol.names import CHILD_SEPARATOR, child_device, sanitize_device_name

__all__ = ["PreviewNames", "choose_child_name", "choose_device_name"]

_log = logging.getLogger("edgewater.import")

_HASH_SUFFIX_CHARACTERS = 6


def choose_device_name(name: str, is_taken: Callable[[str], bool]) -> str:
    """Return the device for a new name. It gets a hash suffix if another name has already become that device."""
    device = sanitize_device_name(name)
    if not is_taken(device):
        return device

    digest = hashlib.sha256(name.encode("utf-8", "surrogateescape")).hexdigest()[:_HASH_SUFFIX_CHARACTERS]
    return f"{device[: limits.DEVICE_ID_CHARACTERS_MAX - _HASH_SUFFIX_CHARACTERS - 1]}-{digest}"


def choose_child_name(gateway: str, name: str, resolve_device: Callable[[str], str]) -> str:
    """Return the full name for a child's short or full name in a file. Raise StopError if it is too long."""
    if name == gateway:
        return gateway
    try:
        return child_device(gateway, resolve_device(name.removeprefix(gateway + CHILD_SEPARATOR)))
    except RejectError as error:
        raise StopError(str(error)) from None


class PreviewNames:
    """Continues the names of the import store in `store_file` in memory. It does not wait for a running import."""

    def __init__(self, store_file: Path, gateway: str) -> None:
        self._gateway = gateway
        self._devices = _read_devices(store_file)
        self._taken = set(self._devices.values())

    def resolve(self, name: str) -> str:
        """Return the device that an import would give to `name`."""
        if self._gateway:
            return choose_child_name(self._gateway, name, self._resolve_device)
        return self._resolve_device(name)

    def _resolve_device(self, name: str) -> str:
        if name not in self._devices:
            self._devices[name] = choose_device_name(name, lambda device: device in self._taken)
            self._taken.add(self._devices[name])
        return self._devices[name]


def _read_devices(store_file: Path) -> dict[str, str]:
    try:
        if not store_file.exists():
            return {}
        with closing(sqlite3.connect(store_file)) as database:
            return dict(database.execute("SELECT name, device FROM devices"))
    except (OSError, sqlite3.Error) as error:
        _log.warning("the import may name devices differently, because %s cannot be read: %s", store_file, error)
        return {}
