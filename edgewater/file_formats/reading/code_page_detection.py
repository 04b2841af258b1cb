"""Guess the legacy code page of some words by scoring each decoding against the letter n-grams of its languages.

All scores are costs: the lower the cost, the more likely the decoding.
"""

from __future__ import annotations

import functools
import lzma
import re
from pathlib import Path
from typing import NamedTuple

__all__ = ["FREQUENCIES_FILE", "SCORED_BY_CHARACTER", "UNSEEN_TRIGRAM_COST", "Decoding", "rank_decodings"]

FREQUENCIES_FILE = Path(__file__).with_name("letter_frequencies.xz")
"""The n-gram costs, written by tools/letter_frequencies.py. Each line has a language, n, a cost and the n-grams with
that cost.

They were counted in the words of wordfreq (Robyn Speer, CC BY-SA 4.0) and of Debian's dictionaries.
"""
SCORED_BY_CHARACTER = frozenset({"ja", "ko", "zh", "zh-tw"})
_WEST = "ca da de es fi fo fr is it nb nl pt sv"
_CENTRAL = "cs hu pl ro sh sk sl"
_CODE_PAGES = {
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
"""For each Windows, DOS, Mac and Unix code page, a cost for how rare it is, and the languages written in it."""
_UNKNOWN_NGRAM_COST = 16
UNSEEN_TRIGRAM_COST = 2
_UNKNOWN_CHARACTER_COST = 30
_ASCII_IN_CJK_COST = 9
_MIXED_CASE_COST = 8
_LOWERCASE_START_COST = 6
_UNIT_SYMBOL_COST = 1
_WORDS_MAX = 300
_WORD = re.compile(r"(?:[a-zA-Z]|[^\x00-\x7f])+")
_UNITS = re.compile(
    r"(?<![^\W\d_])°(?![^\W\d_]{2})|(?<=m)[²³](?![^\W\d_])|(?<!\w)[Ø±€\u2013](?!\w)"
    r"|(?<![^\W\d_])µ(?=([gSmMVWALls]|mol|Sv|bar)(?![^\W\d_]))"
)
"""Unit symbols, which are common in files of readings and are scored separately from words."""


class Decoding(NamedTuple):
    """The words decoded with one code page. `strangeness` is the cost of that decoding."""

    strangeness: int
    page: str
    text: str


def rank_decodings(words: list[bytes]) -> list[Decoding]:
    """Decode the words with every code page that can, and return the distinct results, most likely first."""
    data = b" ".join(words)
    by_text: dict[str, Decoding] = {}
    for page, (rarity, languages) in _CODE_PAGES.items():
        try:
            text = data.decode(page)
        except UnicodeDecodeError:
            continue
        decoding = Decoding(rarity + _text_cost(text, languages.split()), page, text)
        by_text[text] = min(decoding, by_text.get(text, decoding))
    return sorted(by_text.values())


def _text_cost(text: str, languages: list[str]) -> int:
    text, units = _UNITS.subn("", text)
    words = [word for word in _WORD.findall(text) if not word.isascii()][:_WORDS_MAX]
    return _UNIT_SYMBOL_COST * units + sum(
        min(_word_cost(_to_lowercase(word), language) for language in languages) + _case_cost(word) for word in words
    )


def _case_cost(word: str) -> int:
    """Return a cost for unusual capitalization. Names are expected to be capitalized or all uppercase."""
    if word.isupper():
        return 0
    non_ascii = [letter for letter in word[1:] if letter > "\x7f"]
    ascii_letters = [letter for letter in word if letter < "\x7f"]
    mixed = any(map(str.isupper, non_ascii)) or (len(ascii_letters) > 1 and "".join(ascii_letters).isupper())
    return _LOWERCASE_START_COST * ("\x7f" < word[0].lower() == word[0]) + _MIXED_CASE_COST * mixed


def _to_lowercase(word: str) -> str:
    """Lowercase a word, handling the dotted and dotless I of Turkish."""
    word = word.replace("\u0130", "i")
    return (word.replace("I", "\u0131") if "\u0131" in word else word).lower()


def _unknown_character_cost(character: str) -> int:
    """Return the cost of a character that a CJK table lacks. Latin letters are plausible there, but symbols are not."""
    if character < "\x7f":
        return _ASCII_IN_CJK_COST
    if character < "\u0250":
        return _UNKNOWN_NGRAM_COST
    return _UNKNOWN_CHARACTER_COST if character.isalpha() else 2 * _UNKNOWN_CHARACTER_COST


def _word_cost(word: str, language: str) -> int:
    table = _load_frequencies()[language]
    if language in SCORED_BY_CHARACTER:
        return sum(table.get(character, _unknown_character_cost(character)) for character in word)
    padded = f"_{word}_"
    cost = table.get(padded[:2], _UNKNOWN_NGRAM_COST)
    for index in range(2, len(padded)):
        trigram_cost = table.get(padded[index - 2 : index + 1])
        cost += (
            min(
                _UNKNOWN_NGRAM_COST, table.get(padded[index - 1 : index + 1], _UNKNOWN_NGRAM_COST) + UNSEEN_TRIGRAM_COST
            )
            if trigram_cost is None
            else trigram_cost
        )
    return cost


@functools.cache
def _load_frequencies() -> dict[str, dict[str, int]]:
    tables: dict[str, dict[str, int]] = {}
    for line in lzma.decompress(FREQUENCIES_FILE.read_bytes()).decode().splitlines():
        language, size, level, letters = line.split(" ")
        table = tables.setdefault(language, {})
        table.update((letters[start : start + int(size)], int(level)) for start in range(0, len(letters), int(size)))
    return tables
