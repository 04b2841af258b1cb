"""Find the name for a "did you mean" hint."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

__all__ = ["find_closest_name", "find_likely_names"]

_CANDIDATES_MAX = 5
_SIMILARITY_MIN = 0.75
"""Below this, unrelated words match: `rename` and `remove` have a similarity of 0.67."""


def find_closest_name(name: str, candidates: Iterable[str], similarity_min: float = _SIMILARITY_MIN) -> str | None:
    """Return the candidate that `name` most likely misspells or abbreviates, or None if none is similar.

    >>> find_closest_name("devcie", ["device", "dir"])
    'device'
    >>> find_closest_name("rename", ["remove", "replace"]) is None
    True
    """
    import difflib  # Only error messages need it, so a device does not load it at start.

    typed = name.lstrip("-")  # The dashes would make all options look alike.
    for candidate in difflib.get_close_matches(name, list(candidates), n=_CANDIDATES_MAX):
        meant = candidate.lstrip("-")
        if difflib.SequenceMatcher(None, typed, meant).ratio() >= similarity_min or _is_slip(typed, meant):
            return candidate
    return None


def find_likely_names(name: str, candidates: Sequence[str]) -> list[str]:
    """Return the closest candidate, if any. If `name` lacks inner words of it, add the others that end like `name`.

    Such a name is no typing error, so its first word may as well be the wrong one.

    >>> find_likely_names("step_bytes_max", ["step_memory_bytes_max", "transaction_bytes_max", "steps"])
    ['step_memory_bytes_max', 'transaction_bytes_max']
    """
    closest = find_closest_name(name, candidates)
    if closest is None:
        return []

    parts = re.fullmatch(r"(-*[a-z]+[_-])([a-z]+[_-].+)", name)
    if parts is None or not (closest.startswith(parts[1]) and closest.endswith(name[parts.end(1) - 1 :])):
        return [closest]
    return [closest, *(other for other in candidates if other != closest and other.endswith(parts[2]))]


def _is_slip(typed: str, meant: str) -> bool:
    """Return True if one word contains the other, or they differ only in one letter or in the order of letters."""
    if typed in meant or meant in typed or sorted(typed) == sorted(meant):
        return True
    return len(typed) == len(meant) and sum(left != right for left, right in zip(typed, meant, strict=True)) == 1
