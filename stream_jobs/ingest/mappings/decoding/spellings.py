"""Keep the spelling of the fields that a mapping lists in `texts`. No I/O."""

import fnmatch
import json
import re
from collections.abc import Collection, Iterable
from decimal import Decimal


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


def format_number(number: float) -> str:
    """Return the shortest text of a number or boolean. A float of the size of a long id gets no exponent."""
    if type(number) is float and 1e16 <= abs(number) < 1e40:
        return format(Decimal(repr(number)), "f")
    return json.dumps(number).removesuffix(".0")
