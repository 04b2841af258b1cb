"""Decode a small hand-edited file, which must be UTF-8."""

from __future__ import annotations

from pathlib import Path

from edgewater.errors import SettingsError


def decode_edited_file(path: Path, raw: bytes) -> str:
    """Decode UTF-8, with or without a byte order mark. Raise SettingsError with the line for anything else."""
    try:
        return raw.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        # The position does not count a byte order mark, so it refers to the error's own bytes.
        line = error.object.count(b"\n", 0, error.start) + 1
        raise SettingsError(f"{path}:{line}: this is not UTF-8; save the file with that encoding") from None
