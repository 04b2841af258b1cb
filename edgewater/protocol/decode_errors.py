"""What decoding bytes from outside may raise, in one tuple, so that no place forgets one of them.

msgspec's own errors are not all: text that is no UTF-8 raises UnicodeDecodeError, and a kilobyte of nested arrays,
where a decoder passes over what it does not want, raises RecursionError. Uncaught, one such message from a device ends
a process that serves all of them. `tests/house/test_hostile_input.py` holds every room to it.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec

from edgewater.errors import StopError

__all__ = ["UNREADABLE", "stop_at_newer"]

UNREADABLE = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
"""For `except UNREADABLE as error:` around msgspec's decoders; `json.loads` raises ValueError and RecursionError."""


class _Head(msgspec.Struct, array_like=True):
    version: int


_head_decoder = msgspec.msgpack.Decoder(_Head)


def stop_at_newer(data: bytes, known: int, what: str) -> None:
    """StopError where a stored `data`, a msgpack array that begins with its version, is newer than `known`:
    who passes it over goes on with an older one that another part has replaced."""
    with suppress(*UNREADABLE):
        version = _head_decoder.decode(data).version
        if version > known:
            raise StopError(f"{what} of version {version}, this program knows {known}; upgrade this part of Edgewater")
