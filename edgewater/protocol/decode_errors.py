"""The exceptions that decoding untrusted bytes can raise, in one tuple so that no caller misses one.

Catching msgspec's own errors is not enough. Invalid UTF-8 raises UnicodeDecodeError, and a kilobyte of nested arrays in
a field that the decoder skips raises RecursionError. If these were not caught, one message from one device could crash
a process that serves all devices. `tests/repository/test_hostile_input.py` enforces this in every package.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec

from edgewater.errors import StopError

DECODE_ERRORS = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
"""Catch these around msgspec's decoders. `json.loads` raises ValueError and RecursionError instead."""


class _VersionPrefix(msgspec.Struct, array_like=True):
    version: int


_version_decoder = msgspec.msgpack.Decoder(_VersionPrefix)


def require_supported_version(data: bytes, known: int, what: str) -> None:
    """Raise StopError if `data`, a stored msgpack array that starts with its version, is newer than version `known`.

    Skipping such a record would make this process continue with older state that another service has already replaced.
    """
    with suppress(*DECODE_ERRORS):
        version = _version_decoder.decode(data).version
        if version > known:
            raise StopError(f"{what} of version {version}, this program knows {known}; upgrade this part of Edgewater")
