"""Turn the names in files into device names."""

from __future__ import annotations

import hashlib
from collections.abc import Callable

from edgewater import limits
from edgewater.errors import RejectError, StopError
from edgewater.protocol.names import CHILD_SEPARATOR, child_device, sanitize_device_name

__all__ = ["choose_child_name", "choose_device_name"]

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
