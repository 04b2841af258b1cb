"""Apply changes made in the console: acknowledge, mute, annotate or close an alarm, or edit the device registry."""

from pathlib import Path
from typing import Annotated

import msgspec

from edgewater.errors import RejectError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.text.durations import parse_duration_seconds
from edgewater_server.alarms.tracking.table import acknowledge_alarm, close_alarm, mute_alarm, set_note
from edgewater_server.status.reader import open_stack_lake

from .registry_api import save_details

_NOTE_CHARACTERS_MAX = 1000


class _ChangeRequest(msgspec.Struct):
    alarm: int = 0
    duration: str = "8h"
    note: Annotated[str, msgspec.Meta(max_length=_NOTE_CHARACTERS_MAX)] | None = None
    seen_note: str | None = None
    device: str = ""
    values: dict[str, str] = {}
    seen: dict[str, str] = {}
    share_history: bool = False


def apply_change(directory: Path, action: str, body: bytes, user: str) -> list[str]:
    """Apply "confirm", "mute", "note", "close" or "register" with the JSON in `body`.

    Return the warnings about the change. Raise RejectError if it is invalid, and for "register" as `save_details`.
    """
    try:
        request = msgspec.json.decode(body, type=prepare_type(_ChangeRequest))
    except DECODE_ERRORS as error:
        raise RejectError(f"invalid change request: {error}") from None

    warnings = []
    with open_stack_lake(directory) as lake:
        if action == "confirm":
            acknowledge_alarm(lake, request.alarm, user)
        elif action == "mute":
            mute_alarm(lake, request.alarm, user, parse_duration_seconds(request.duration))
        elif action == "note":
            if request.note is None:
                raise RejectError('the change has no "note"; an empty one removes the note')
            set_note(lake, request.alarm, user, request.note, request.seen_note)
        elif action == "close":
            close_alarm(lake, request.alarm, user)
        elif request.device:
            warnings = save_details(
                directory, lake, request.device, request.values, request.seen, share_history=request.share_history
            )
        else:
            raise RejectError("the change names no device")
    return warnings
