"""Decode a small hand-edited file in the encodings that common editors use."""

from __future__ import annotations

import codecs
import contextlib
from pathlib import Path

from edgewater.errors import SettingsError

__all__ = ["decode_edited_file"]


def decode_edited_file(path: Path, raw: bytes) -> str:
    """Decode UTF-8, or the UTF-16 or cp1252 that Windows editors write. Raise SettingsError for anything else."""
    try:
        if raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            return raw.decode("utf-16")
        return raw.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        with contextlib.suppress(UnicodeDecodeError):
            if b"\0" not in raw:
                return raw.decode("cp1252")
        line = raw.count(b"\n", 0, error.start) + 1
        raise SettingsError(f"{path}:{line}: this is not UTF-8; save the file with that encoding") from None
