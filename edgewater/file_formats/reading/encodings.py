"""Detect the text encoding of a file from its entire content."""

from __future__ import annotations

import codecs
import re
from pathlib import Path
from typing import NamedTuple

from edgewater import limits
from edgewater.errors import SettingsError, quote_value

from .code_page_detection import rank_decodings
from .compression import FileType, open_decompressed, report_damage

__all__ = ["EncodingCandidates", "detect_encoding"]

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
_AMBIGUITY_MARGINS = {"cp1252": 6, **dict.fromkeys(("gb18030", "big5", "shift_jis", "euc_kr", "euc_jp"), 20)}
_DEFAULT_AMBIGUITY_MARGIN = 11
"""The user is asked unless the second-best code page costs more than the best by this margin.

The margin is highest for CJK code pages, where a word may have only two characters.
"""
_NOTE_MARGIN = 10
"""Within this further margin the best code page is used, but the user gets a note about the alternatives."""
_ANSWERS_MAX = 6


class EncodingCandidates(NamedTuple):
    """The plausible code pages, best first, each with a sample word decoded in it."""

    words: dict[str, str]
    is_ambiguous: bool
    """Whether the user must choose."""


def detect_encoding(path: Path, content: FileType, requested: str) -> tuple[str, EncodingCandidates | None]:
    """Return the file's encoding and the plausible candidates, or None for those if only one encoding fits."""
    if requested:
        try:
            b"".decode(requested)
        except LookupError:
            raise SettingsError(
                f"there is no encoding {quote_value(requested)}; write it as utf-8, cp1252 or utf-16"
            ) from None
        return requested, None

    valid = invalid = 0
    words: dict[bytes, None] = {}
    with open_decompressed(path, content) as file, report_damage(path):
        chunk = file.read(_CHUNK_BYTES)
        for bom, name in _BOMS:
            if chunk.startswith(bom):
                return name, None
        if utf16 := _detect_utf16(chunk):
            return utf16, None

        # The whole file is read, because its first character outside ASCII may be on the last line.
        rest = b""
        while chunk:
            if not chunk.isascii() or rest:
                data = rest + chunk
                # Cut at a line ending, so that no character is split between chunks.
                cut = data.rfind(b"\n") + 1 or len(data)
                data, rest = data[:cut], data[cut:]
                good, bad = _count_utf8(data, words)
                valid, invalid = valid + good, invalid + bad
            chunk = file.read(_CHUNK_BYTES)
        good, bad = _count_utf8(rest, words)
    valid, invalid = valid + good, invalid + bad

    # Tolerate a few damaged lines in a UTF-8 file.
    if not invalid or valid > 4 * invalid:
        return "utf-8", None
    return _choose_code_page(list(words))


def _detect_utf16(start: bytes) -> str:
    """Return the UTF-16 variant of text without a BOM, in which every other byte is zero. Otherwise return ""."""
    even, odd = start[0:4096:2].count(0), start[1:4096:2].count(0)
    half = min(len(start), 4096) // 2
    if half and max(even, odd) > 0.4 * half and min(even, odd) < 0.05 * half:
        return "utf-16-le" if odd > even else "utf-16-be"
    return ""


def _count_utf8(data: bytes, words: dict[bytes, None]) -> tuple[int, int]:
    """Return counts of valid non-ASCII UTF-8 and of invalid bytes. If any byte is invalid, collect the words in
    `words`.
    """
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


def _choose_code_page(words: list[bytes]) -> tuple[str, EncodingCandidates | None]:
    """Return the most likely code page for the words, and the candidates if others come close."""
    decodings = rank_decodings(words)
    if not decodings:
        return "cp1252", None

    best = decodings[0]
    margin = _AMBIGUITY_MARGINS.get(best.page, _DEFAULT_AMBIGUITY_MARGIN)
    runners_up = [other for other in decodings[1:] if other.strangeness - best.strangeness <= margin + _NOTE_MARGIN]
    if not runners_up:
        return best.page, None

    candidates = [best, *runners_up][:_ANSWERS_MAX]
    examples = {decoding.page: _first_differing_word(decoding.text, best.text) for decoding in candidates}
    is_ambiguous = runners_up[0].strangeness - best.strangeness <= margin
    return best.page, EncodingCandidates(examples, is_ambiguous)


def _first_differing_word(text: str, other: str) -> str:
    """Return the first word of `text` that differs from `other`, or its first word if none differs."""
    pairs = zip(text.split(" "), other.split(" "), strict=False)
    return next((word for word, same in pairs if word != same), text.split(" ", maxsplit=1)[0])
