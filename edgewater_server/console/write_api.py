"""What people change in the console, but for imports: the register, and who has an alarm."""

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


def make_change(directory: Path, what: str, body: bytes, user: str) -> None:
    """`confirm`, `mute` or `register`, as the JSON in `body` says. RejectError."""
    try:
        asked = msgspec.json.decode(body, type=_Asked)
    except UNREADABLE as error:
        raise RejectError(f"this is no change: {error}") from None
    with opened_lake(directory) as lake:
        if what == "confirm":
            confirm(lake, asked.alarm, user)
        elif what == "mute":
            mute(lake, asked.alarm, _MUTED_S)
        elif asked.device:
            change(lake, {asked.device: asked.values}, datetime.now(UTC))
        else:
            raise RejectError("the change names no device")
