"""Count letter sequences per language, for edgewater/file_formats/reading/code_page_detection.py.

    python -m tools.letter_frequencies FOLDER

FOLDER holds one word list per language, such as de.txt for German, with one word per line and the most frequent first.
The current data comes from wordfreq's 25,000 most frequent words, with ß, ς and traditional characters preserved.
Estonian and Thai come from Debian's dictionaries.
"""

from __future__ import annotations

import lzma
import math
import sys
from collections import Counter, defaultdict
from pathlib import Path

from edgewater.file_formats.reading import code_page_detection

_CHARACTERS = 800
"""The number of characters to keep for a script that has thousands."""
_THREES = 3500
_LEVEL = 0.75
_RARE = 5
_NEAR = 1
_HIGHEST = 12


def levels_of(language: str, words: list[str]) -> dict[str, int]:
    """Return the rarity of each letter pair and triple, given its preceding letters. Chinese uses single characters."""
    if language in code_page_detection.SCORED_BY_CHARACTER:
        single: dict[str, float] = defaultdict(float)
        for rank, word in enumerate(words):
            for character in word:
                single[character] += 1 / (rank + 50)
        total = sum(single.values())
        kept = sorted(single.items(), key=lambda item: -item[1])[:_CHARACTERS]
        return {each: _level(count / total) for each, count in kept}
    latin = words[0] < "\u0370"
    words = [word for word in words if latin or min(word) > "\x7f"]
    frequent = {letter for letter, count in Counter("".join(map("".join, map(set, words)))).items() if count > 14}
    pairs: Counter[str] = Counter()
    threes: Counter[str] = Counter()
    for rank, word in enumerate(words):
        if set(word) <= frequent:
            ended = f"_{word}_"
            for at in range(1, len(ended)):
                weight = 1 + 3000 // (rank + 500)
                pairs[ended[at - 1 : at + 1]] += weight
                threes[ended[at - 1 : at + 2]] += weight * (at + 1 < len(ended))
    found = _given(pairs, pairs.most_common())
    if latin:
        told = _given(threes, threes.most_common(_THREES))
        found |= {
            each: level
            for each, level in told.items()
            if level <= _RARE and abs(level - found[each[1:]] - code_page_detection.UNSEEN_TRIGRAM_COST) > _NEAR
        }
    return found


def _given(counts: Counter[str], kept: list[tuple[str, int]]) -> dict[str, int]:
    before: Counter[str] = Counter()
    for letters_, count in counts.items():
        before[letters_[:-1]] += count
    return {each: _level(count / (before[each[:-1]] + 2)) for each, count in kept if count > 3}


def _level(share: float) -> int:
    return min(_HIGHEST, round(-math.log(share) / _LEVEL))


def write_table(tables: dict[str, dict[str, int]], output: Path) -> None:
    """Write the costs of each language's letter sequences in the format that the detection reads."""
    lines = []
    for language, levels in tables.items():
        by_level = defaultdict(list)
        for letters, level in levels.items():
            by_level[len(letters), level].append(letters)
        for size, level in sorted(by_level):
            lines.append(f"{language} {size} {level} {''.join(sorted(by_level[size, level]))}\n")
    output.write_bytes(lzma.compress("".join(lines).encode(), preset=9 | lzma.PRESET_EXTREME))


def main(folder: Path) -> None:
    """Write the table."""
    tables = {path.stem: levels_of(path.stem, path.read_text("utf-8").split()) for path in sorted(folder.glob("*.txt"))}
    write_table(tables, code_page_detection.FREQUENCIES_FILE)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
