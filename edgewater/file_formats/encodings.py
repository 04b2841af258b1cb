"""In which encoding the text of a file is, found out from all of it."""

from __future__ import annotations

import codecs
import re
from pathlib import Path
from typing import NamedTuple

from edgewater import limits
from edgewater.errors import SettingsError, quoted

from .code_page_detection import readings
from .compression import Content, damage_told, opened

__all__ = ["Letters", "encoding_of"]

_CHUNK_BYTES = limits.MIB
_BOMS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_WORD = re.compile(rb"""(?<![^\x00-\x20,;"'0-9])[^\x00-\x20,;"'0-9]*[\x80-\xff][^\x00-\x20,;"'0-9]*""")
_WORDS_MAX = 2000
_OPEN = {"cp1252": 6, **dict.fromkeys(("gb18030", "big5", "shift_jis", "euc_kr", "euc_jp"), 20)}
_OPEN_OTHERWISE = 11
"""How much stranger the next code page must be, or the user is asked: most where a word has two characters."""
_TOLD = 10
"""So much above it, what is read is told."""
_ANSWERS_MAX = 6


class Letters(NamedTuple):
    """Other code pages that fit as well, each with a word as it is there, the best one first."""

    words: dict[str, str]
    is_open: bool
    """Whether only the user can say which one it is."""


def encoding_of(path: Path, content: Content, wanted: str) -> tuple[str, Letters | None]:
    """The encoding, from the whole file, and those that fit as well; None where one alone fits."""
    if wanted:
        try:
            b"".decode(wanted)
        except LookupError:
            raise SettingsError(f"there is no encoding {quoted(wanted)}; write it as utf-8, cp1252 or utf-16") from None
        return wanted, None
    valid = invalid = 0
    words: dict[bytes, None] = {}
    with opened(path, content) as file, damage_told(path):
        chunk = file.read(_CHUNK_BYTES)
        for bom, name in _BOMS:
            if chunk.startswith(bom):
                return name, None
        if found := _wide(chunk):
            return found, None
        rest = b""
        while chunk:
            if not chunk.isascii() or rest:
                data = rest + chunk
                # A character may go on in the next chunk; a line never does.
                cut = data.rfind(b"\n") + 1 or len(data)
                data, rest = data[:cut], data[cut:]
                good, bad = _counted(data, words)
                valid, invalid = valid + good, invalid + bad
            chunk = file.read(_CHUNK_BYTES)
        good, bad = _counted(rest, words)
    valid, invalid = valid + good, invalid + bad
    # A damaged line in a file of UTF-8 makes no code page of it.
    if not invalid or valid > 4 * invalid:
        return "utf-8", None
    return _code_page(list(words))


def _wide(start: bytes) -> str:
    """UTF-16 without its mark: every other byte of text is zero."""
    even, odd = start[0:4096:2].count(0), start[1:4096:2].count(0)
    half = min(len(start), 4096) // 2
    if half and max(even, odd) > 0.4 * half and min(even, odd) < 0.05 * half:
        return "utf-16-le" if odd > even else "utf-16-be"
    return ""


def _counted(data: bytes, words: dict[bytes, None]) -> tuple[int, int]:
    """Characters beyond ASCII that are UTF-8, and bytes that are not; then also their words."""
    try:
        data.decode()
        return (0 if data.isascii() else len(_WORD.findall(data))), 0
    except UnicodeDecodeError:
        text = data.decode("utf-8", "surrogateescape")
    for word in _WORD.findall(data):
        if len(words) < _WORDS_MAX:
            words[word] = None
    lone = sum("\udc80" <= letter <= "\udcff" for letter in text)
    return sum(letter > "\x7f" for letter in text) - lone, lone


def _code_page(words: list[bytes]) -> tuple[str, Letters | None]:
    """The code page in which the words look like words."""
    found = readings(words)
    if not found:
        return "cp1252", None
    best = found[0]
    near = [(each.strangeness - best.strangeness, each) for each in found[1:]]
    margin = _OPEN.get(best.page, _OPEN_OTHERWISE)
    if not near or near[0][0] > margin + _TOLD:
        return best.page, None
    shown = [best, *(each for distance, each in near if distance <= margin + _TOLD)][:_ANSWERS_MAX]
    return best.page, Letters({each.page: _differing(each.text, best.text) for each in shown}, near[0][0] <= margin)


def _differing(text: str, other: str) -> str:
    """The first word that is not the same in another encoding; the first one where it is its own."""
    pairs = zip(text.split(" "), other.split(" "), strict=False)
    return next((word for word, same in pairs if word != same), text.split(" ", maxsplit=1)[0])
