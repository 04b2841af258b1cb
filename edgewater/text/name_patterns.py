"""Match names by shell-style patterns, and suggest the patterns that select a flood of names.

A flood is a large number of names that are each used only once, because they contain a time, a counter or an id.
"""

from __future__ import annotations

import fnmatch
import functools
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence

from edgewater.errors import RejectError, quote_value
from edgewater.text.plurals import count_of

FLOOD_NAMES_MIN = 1000
FLOOD_AGE_MAX_US = 7 * 86_400_000_000
"""A name counts for a warning only this long, so that the warning ends even if nobody deletes anything."""

_SUGGESTIONS_MAX = 5
_TOKEN = re.compile(r"\[!?[^\]]+\]|.", re.DOTALL)
_ID = r"(?:(?<![a-z])[0-9a-f]{8,}(?:-[0-9a-f]{4,})*|[0-9]+)"
_VARIABLE_PART = re.compile(rf"{_ID}(?:[-_:T ]{_ID})*(?:\.[0-9]{{1,9}}(?![0-9]))?", re.IGNORECASE)


def is_pattern(text: str) -> bool:
    return any(character in text for character in "*?[")


@functools.lru_cache(maxsize=4096)
def make_matcher(patterns: tuple[str, ...]) -> Callable[[str], object]:
    """Return a function whose result is true for a name that matches any pattern. It does not backtrack."""
    return re.compile("|".join(map(fnmatch.translate, patterns))).match


def compile_patterns(patterns: Iterable[str]) -> re.Pattern[str]:
    """Return an expression whose full match is a match of any pattern. Its text means the same to DuckDB.

    Raise RejectError if a pattern has an invalid range.
    """
    alternatives = []
    for pattern in patterns:
        expression = "".join(map(_translate_token, _TOKEN.findall(pattern)))
        try:
            re.compile(expression)
        except re.error:
            raise RejectError(f"the pattern {quote_value(pattern)} has an invalid range; write it like [0-9]") from None
        alternatives.append(expression)
    return re.compile(f"(?s:{'|'.join(alternatives)})")


def _translate_token(token: str) -> str:
    if len(token) == 1:
        return {"*": ".*", "?": "."}.get(token, re.escape(token))

    members = token[1:-1]
    negation = ""
    if members.startswith("!") and len(members) > 1:
        negation, members = "^", members[1:]
    return f"[{negation}{'-'.join(map(re.escape, members.split('-')))}]"


def suggest_patterns(flood: Collection[str], others: Collection[str]) -> tuple[list[str], list[str]]:
    """Return a few patterns for nearly all names of `flood`, and the sorted `others` that they match too."""
    by_shape = defaultdict[tuple[str, ...], list[str]](list)
    for name in flood:
        by_shape[tuple(_VARIABLE_PART.split(name))].append(name)

    # A small group is more likely a real name that happened to be sent once.
    largest = sorted(by_shape.values(), key=len, reverse=True)[:_SUGGESTIONS_MAX]
    groups = [names for names in largest if len(names) * 20 >= len(flood)]
    if sum(map(len, groups)) * 10 < len(flood) * 9:
        groups = [[*flood]]

    patterns = sorted({_choose_pattern(names, others) for names in groups})
    return patterns, sorted(filter(compile_patterns(patterns).fullmatch, others))


def advise_narrowing(command: str, also_matched: Sequence[str]) -> str:
    """Return the command that deletes a flood, with a warning if its patterns match other names too."""
    if not also_matched:
        return command
    others = count_of(len(also_matched), "other")
    return f"{command} (narrow it first: it matches {others}, as {quote_value(also_matched[0])})"


def _choose_pattern(names: Sequence[str], others: Collection[str]) -> str:
    """Return the simplest pattern for all `names` among those that match the fewest `others`."""
    prefix = _find_common_prefix(names)
    for variable in _VARIABLE_PART.finditer(names[0]):
        # The leading digits of a time are shared only for now.
        if variable.start() < len(prefix) <= variable.end():
            prefix = prefix[: variable.start()]
    reversed_ends = [name[len(prefix) :][::-1] for name in names]
    suffix = _find_common_prefix(reversed_ends)[::-1].lstrip("0123456789")
    middles = [name[len(prefix) : len(name) - len(suffix)] for name in names]

    wildcards = ["*", "?" * min(map(len, middles)) + "*"]
    if all(re.match("[0-9]", middle) for middle in middles):
        wildcards = ["[0-9]*", "[0-9]" + wildcards[1][1:]]
    candidates = [_escape(prefix) + wildcard + _escape(suffix) for wildcard in wildcards]
    return min(candidates, key=lambda pattern: len([*filter(compile_patterns([pattern]).fullmatch, others)]))


def _find_common_prefix(texts: Sequence[str]) -> str:
    # The first and the last text in sorted order differ earliest.
    first, last = min(texts), max(texts)
    for index, character in enumerate(first):
        if character != last[index]:
            return first[:index]
    return first


def _escape(text: str) -> str:
    """Return a pattern for `text` that is safe to print."""
    literal = re.sub(r"[*?[]", r"[\g<0>]", text)
    return "".join(character if character.isprintable() else "?" for character in literal)
