"""Build a table of letter frequencies from Unicode's CLDR, which has a permissive licence.

    apt-get download unicode-cldr-core=41-0.1 && dpkg -x unicode-cldr-core_41-0.1_all.deb cldr
    python -m tools.cldr_letter_frequencies cldr/usr/share/unicode/cldr/common letter_frequencies.xz

The same input gives the same table. THIRD_PARTY_NOTICES.md compares it with the table that the package contains.
"""

from __future__ import annotations

import argparse
import math
import re
from collections import Counter, defaultdict
from pathlib import Path
from xml.etree import ElementTree as ET

from edgewater.file_formats.reading.code_page_detection import SCORED_BY_CHARACTER, UNSEEN_TRIGRAM_COST
from tools.letter_frequencies import write_table

_LATIN_LANGUAGES = "ca cs da de es et fi fo fr hu is it lt lv nb nl pl pt ro sh sk sl sq sv tr"
_OTHER_LANGUAGES = "ar bg el fa he ja ko mk ru th uk zh zh-tw"
_LOCALES = {"nb": ["no"], "sh": ["hr", "bs", "sr_Latn"], "zh-tw": ["zh_Hant"]}
_FOLDER_WEIGHTS = {"annotations": 1.0, "main": 0.5}
"""The keywords of emoji are everyday words, whereas the locale data has many foreign names."""
_WORD = re.compile(r"(?:[^\W\d_]|[\u0e31-\u0e4e])+")
_LEGACY_LETTERS = str.maketrans("\u0130\u0218\u0219\u021a\u021b\u06cc", "i\u015f\u015f\u0163\u0163\u064a")
"""The Turkish, Romanian and Persian letters that the detection sees in another form."""
_COST_UNIT = 0.75
_COST_MAX = 14
_CHARACTERS_MAX = 1200
_PAIR_SMOOTHING = 1.0
_TRIPLE_SMOOTHING = 5.0


def read_words(common: Path, language: str) -> dict[str, float]:
    """Return a weight for each word that is written in the language's own alphabet."""
    weights: dict[str, float] = defaultdict(float)
    alphabet: set[str] = set()
    for locale in _LOCALES.get(language, [language]):
        for folder, weight in _FOLDER_WEIGHTS.items():
            phrases = set()
            for element in ET.parse(common / folder / f"{locale}.xml").iter():  # noqa: S314 - these are Unicode's files
                text = (element.text or "").translate(_LEGACY_LETTERS).lower()
                if element.tag != "exemplarCharacters":
                    phrases.add(text)
                elif "type" not in element.attrib:
                    alphabet.update(text)

            for word, count in Counter(_WORD.findall(" ".join(sorted(phrases)))).items():
                weights[word] += weight * (1 + math.log(count))

    if language in _OTHER_LANGUAGES.split():
        return {word: weight for word, weight in weights.items() if min(word) >= "\u0370"}
    return {word: weight for word, weight in weights.items() if word.isascii() or set(word) <= alphabet}


def compute_costs(language: str, words: dict[str, float]) -> dict[str, int]:
    """Return the cost of each sequence of letters. CLDR has few words, so longer sequences lean on shorter ones."""
    letters = _count_sequences(words, 1)
    if language in SCORED_BY_CHARACTER:
        del letters["_"]
        total = sum(letters.values())
        frequent = sorted(letters, key=lambda letter: -letters[letter])[:_CHARACTERS_MAX]
        return {letter: _to_cost(letters[letter] / total) for letter in frequent}

    letters["_"] /= 2  # Each word has two boundaries, but only one of them precedes a letter.
    total = sum(letters.values())
    pairs = _count_sequences(words, 2)
    shares = {}
    for first, first_count in letters.items():
        for second, second_count in letters.items():
            count = pairs[first + second] + _PAIR_SMOOTHING * second_count / total
            shares[first + second] = count / (first_count + _PAIR_SMOOTHING)
    costs = {pair: _to_cost(share) for pair, share in shares.items() if _to_cost(share) <= _COST_MAX}

    if language in _LATIN_LANGUAGES.split():
        for triple, count in _count_sequences(words, 3).items():
            pair_share = shares[triple[1:]]
            cost = _to_cost((count + _TRIPLE_SMOOTHING * pair_share) / (pairs[triple[:2]] + _TRIPLE_SMOOTHING))
            if cost < _to_cost(pair_share) + UNSEEN_TRIGRAM_COST:
                costs[triple] = cost
    return costs


def _count_sequences(words: dict[str, float], size: int) -> dict[str, float]:
    counts: dict[str, float] = defaultdict(float)
    for word, weight in words.items():
        padded = f"_{word}_"
        for start in range(len(padded) - size + 1):
            counts[padded[start : start + size]] += weight
    return counts


def _to_cost(share: float) -> int:
    return round(-math.log(share) / _COST_UNIT)


def main() -> None:
    """Write the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("common", type=Path, help="CLDR's folder `common`")
    parser.add_argument("output", type=Path, help="the table to write")
    arguments = parser.parse_args()

    tables = {}
    for language in sorted(_LATIN_LANGUAGES.split() + _OTHER_LANGUAGES.split()):
        tables[language] = compute_costs(language, read_words(arguments.common, language))
    write_table(tables, arguments.output)


if __name__ == "__main__":
    main()
