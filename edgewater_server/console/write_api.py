"""Apply changes made in the console: acknowledge or mute an alarm, or edit the device registry."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import msgspec

from edgewater.errors import RejectError
from edgewater.protocol.decode_errors import UNREADABLE
from edgewater_server.alarms.table import confirm, mute
from edgewater_server.status.reader import opened_lake
from lake.devices.registry import change

__all__ = ["make_change"]

_MUTED_S = 8 * 3600.0


class _Asked(msgspec.Struct):
    alarm: int = 0
    device: str = ""
    values: dict[str, str] = {}


def make_change(directory: Path, action: str, body: bytes, user: str) -> None:
    """Apply "confirm", "mute" or "register" with the JSON in `body`. Raise RejectError if that is invalid."""
    try:
        request = msgspec.json.decode(body, type=_Asked)
    except UNREADABLE as error:
        raise RejectError(f"invalid change request: {error}") from None
    with opened_lake(directory) as lake:
        if action == "confirm":
            confirm(lake, request.alarm, user)
        elif action == "mute":
            mute(lake, request.alarm, _MUTED_S)
        elif request.device:
            change(lake, {request.device: request.values}, datetime.now(UTC))
        else:
            raise RejectError("the change names no device")
