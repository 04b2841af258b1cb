"""Keep the spelling of the fields that a mapping lists in `texts`, and notice ids that lose theirs. No I/O.

Limits: a decoder remembers an example for at most LOST_SPELLINGS_MAX readings.
"""

from __future__ import annotations

import fnmatch
import json
import re
from collections.abc import Collection, Iterable
from collections.abc import Mapping as Map
from decimal import Decimal

from edgewater.errors import quote_value

__all__ = [
    "LostSpellings",
    "TextFields",
    "describe_lost_ids",
    "describe_lost_spellings",
    "format_number",
    "looks_like_id",
]

LOST_SPELLINGS_MAX = 20
_ID = re.compile(r"0[0-9]+|[0-9]+[eE][0-9]+|\+[0-9]{7,}")


class TextFields:
    """The entries of `texts`. Each also covers the fields nested in it, and `*` stands for any text."""

    def __init__(self, entries: Iterable[str], new_names: Collection[str] = ()) -> None:
        """`new_names` are the names that the mapping gives to readings. Such an entry means that reading."""
        self.entries = tuple(entries)
        self._new_names = frozenset(new_names)
        # Names often have brackets, as in `level[0]`, so only `*` is special.
        patterns = [entry.replace("[", "[[]").replace("?", "[?]") for entry in self.entries]
        patterns += [f"{pattern}.*" for pattern in patterns]
        self._match = re.compile("|".join(map(fnmatch.translate, patterns)) or "(?!)").match

    def covers(self, name: str, fields: Iterable[str]) -> bool:
        """Return True if an entry matches the reading's name, or one of the ways to write its field."""
        if self._match(name):
            return True
        return any(self._match(field) for field in fields if field not in self._new_names)

    def without(self, entry: str) -> TextFields:
        return TextFields([other for other in self.entries if other != entry], self._new_names)


class LostSpellings(dict[str, str]):
    """For each reading, the first text that looked like an id and was stored only as a number."""

    def add(self, name: str, text: str) -> None:
        if len(self) < LOST_SPELLINGS_MAX:
            self.setdefault(name, text)


def looks_like_id(text: str) -> bool:
    """Return True for the spellings of a number that are rare in a measurement: `007`, `12E4` and `+4915112345678`."""
    return _ID.fullmatch(text) is not None


def format_number(number: float) -> str:
    """Return the shortest text of a number or boolean. A float of the size of a long id gets no exponent."""
    if type(number) is float and 1e16 <= abs(number) < 1e40:
        return format(Decimal(repr(number)), "f")
    return json.dumps(number).removesuffix(".0")


def describe_lost_spellings(texts: Map[str, str]) -> str:
    """List the number that each text reads as. The keys are the names of readings."""
    return ", ".join(
        f"{quote_value(text)} in {name} is read as {format_number(float(text))}" for name, text in texts.items()
    )


def describe_lost_ids(texts: Map[str, str]) -> str:
    """Like `describe_lost_spellings()`, with the remedy."""
    names = json.dumps([*texts], ensure_ascii=False)
    return f"{describe_lost_spellings(texts)}; to keep the spelling of an id, add texts = {names} to the mapping"
