"""Turn the names in files into device names."""

from __future__ import annotations

import hashlib
import unicodedata
from collections.abc import Callable

from edgewater import limits
from edgewater.errors import RejectError, StopError
from edgewater.protocol.names import CHILD_SEPARATOR, child_device, sanitize_device_name

_HASH_SUFFIX_CHARACTERS = 6
_SPELLINGS = {"ä": "ae", "ö": "oe", "ü": "ue", "æ": "ae", "ø": "oe", "å": "aa", "œ": "oe", "ł": "l", "đ": "d"}
_LETTERS = str.maketrans(_SPELLINGS | {old.upper(): new.title() for old, new in _SPELLINGS.items()} | {"ß": "ss"})


def spell_in_ascii(name: str) -> str:
    """Return "Kuehlraum Sued" for "Kühlraum Süd". A name with letters that have no such spelling stays as it is."""
    letters = unicodedata.normalize("NFD", unicodedata.normalize("NFC", name).translate(_LETTERS))
    spelling = "".join(letter for letter in letters if not unicodedata.combining(letter))
    has_other_letters = any(letter.isalpha() and not letter.isascii() for letter in spelling)
    return name if has_other_letters else spelling


def choose_device_name(name: str, is_taken: Callable[[str], bool], spelling: str = "") -> str:
    """Return the device for a new name. It gets a hash suffix if another name has already become that device."""
    device = sanitize_device_name(spelling or name)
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
