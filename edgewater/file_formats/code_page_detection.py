"""In which code page bytes are words, judged by how letters follow each other in the languages of each."""

from __future__ import annotations

import functools
import lzma
import re
from pathlib import Path
from typing import NamedTuple

__all__ = ["BY_CHARACTER", "TABLE", "UNSEEN", "Reading", "readings"]

TABLE = Path(__file__).with_name("letter_frequencies.xz")
"""Written by tools/letter_frequencies.py: a language, how many letters, how rare they are, and those that are
so rare. Counted
in the words of wordfreq (Robyn Speer, CC BY-SA 4.0) and of Debian's dictionaries."""
BY_CHARACTER = frozenset({"ja", "ko", "zh", "zh-tw"})
_WEST = "ca da de es fi fo fr is it nb nl pt sv"
_CENTRAL = "cs hu pl ro sh sk sl"
_PAGES = {
    "cp1252": (0, _WEST),
    "cp1250": (5, _CENTRAL),
    "cp1251": (4, "bg mk ru uk"),
    "cp1253": (5, "el"),
    "cp1254": (4, "tr"),
    "cp1255": (5, "he"),
    "cp1256": (5, "ar fa"),
    "cp1257": (8, "et lt lv"),
    "cp874": (5, "th"),
    "gb18030": (4, "zh"),
    "big5": (5, "zh-tw"),
    "shift_jis": (5, "ja"),
    "euc_kr": (5, "ko"),
    "euc_jp": (9, "ja"),
    "latin-1": (9, "sq"),
    "iso8859_15": (8, _WEST),
    "iso8859_2": (8, _CENTRAL),
    "iso8859_7": (8, "el"),
    "koi8-r": (8, "ru uk"),
    "cp850": (8, _WEST),
    "cp437": (8, _WEST),
    "cp852": (9, _CENTRAL),
    "cp866": (8, "bg ru uk"),
    "mac_roman": (8, _WEST),
}
"""How rare files in the code pages of Windows, DOS, old Macs and Unix are, and the languages written in them."""
_MISSING = 16
UNSEEN = 2
_MISSING_CHARACTER = 30
_LETTER_AMONG_CHARACTERS = 9
_CAPITAL_WITHIN = 8
_SMALL_FIRST = 6
_UNIT = 1
_WORDS_MAX = 300
_WORD = re.compile(r"(?:[a-zA-Z]|[^\x00-\x7f])+")
_UNITS = re.compile(
    r"(?<![^\W\d_])°(?![^\W\d_]{2})|(?<=m)[²³](?![^\W\d_])|(?<!\w)[Ø±€\u2013](?!\w)"
    r"|(?<![^\W\d_])µ(?=([gSmMVWALls]|mol|Sv|bar)(?![^\W\d_]))"
)
"""What files of readings are full of."""


class Reading(NamedTuple):
    """What the words are in one code page, and how unlike words of its languages."""

    strangeness: int
    page: str
    text: str


def readings(words: list[bytes]) -> list[Reading]:
    """The words in each code page that has all their bytes, likeliest first; each text once."""
    data = b" ".join(words)
    found: dict[str, Reading] = {}
    for page, (rarity, languages) in _PAGES.items():
        try:
            text = data.decode(page)
        except UnicodeDecodeError:
            continue
        reading = Reading(rarity + _strangeness(text, languages.split()), page, text)
        found[text] = min(reading, found.get(text, reading))
    return sorted(found.values())


def _strangeness(text: str, languages: list[str]) -> int:
    text, units = _UNITS.subn("", text)
    words = [word for word in _WORD.findall(text) if not word.isascii()][:_WORDS_MAX]
    return _UNIT * units + sum(
        min(_in_language(_small(word), language) for language in languages) + _odd_case(word) for word in words
    )


def _odd_case(word: str) -> int:
    """Names begin with a capital letter and have no other, or have only such."""
    if word.isupper():
        return 0
    beyond, plain = [letter for letter in word[1:] if letter > "\x7f"], [letter for letter in word if letter < "\x7f"]
    mixed = any(map(str.isupper, beyond)) or (len(plain) > 1 and "".join(plain).isupper())
    return _SMALL_FIRST * ("\x7f" < word[0].lower() == word[0]) + _CAPITAL_WITHIN * mixed


def _small(word: str) -> str:
    """In small letters; the small I of Turkish has no dot."""
    word = word.replace("\u0130", "i")
    return (word.replace("I", "\u0131") if "\u0131" in word else word).lower()


def _missing_character(each: str) -> int:
    """Latin letters stand among Chinese ones, signs do not."""
    if each < "\x7f":
        return _LETTER_AMONG_CHARACTERS
    return _MISSING if each < "\u0250" else _MISSING_CHARACTER if each.isalpha() else 2 * _MISSING_CHARACTER


def _in_language(word: str, language: str) -> int:
    table = _table()[language]
    if language in BY_CHARACTER:
        return sum(table.get(each, _missing_character(each)) for each in word)
    ended = f"_{word}_"
    found = table.get(ended[:2], _MISSING)
    for at in range(2, len(ended)):
        rare = table.get(ended[at - 2 : at + 1])
        found += min(_MISSING, table.get(ended[at - 1 : at + 1], _MISSING) + UNSEEN) if rare is None else rare
    return found


@functools.cache
def _table() -> dict[str, dict[str, int]]:
    found: dict[str, dict[str, int]] = {}
    for line in lzma.decompress(TABLE.read_bytes()).decode().splitlines():
        language, size, level, letters = line.split(" ")
        table = found.setdefault(language, {})
        table.update((letters[at : at + int(size)], int(level)) for at in range(0, len(letters), int(size)))
    return found
