"""Find a name for a Raspberry Pi whose factory hostname another board has taken."""

from __future__ import annotations

import re
from pathlib import Path

from edgewater.errors import StopError
from edgewater.protocol.fixed_phrases import is_name_taken

SERIAL_NUMBER = Path("/proc/device-tree/serial-number")
_FACTORY_HOSTNAME = "raspberrypi"


def choose_board_name(hostname: str, refusal: StopError) -> str | None:
    """Return the hostname with the end of the board's serial number, or None if that does not answer `refusal`."""
    if hostname != _FACTORY_HOSTNAME or not is_name_taken(str(refusal), hostname) or not SERIAL_NUMBER.is_file():
        return None

    serial = SERIAL_NUMBER.read_text("ascii", "replace").strip("\0\n")[-8:]
    if not re.fullmatch("[0-9a-f]{8}", serial):
        return None
    return f"{hostname}-{serial}"
