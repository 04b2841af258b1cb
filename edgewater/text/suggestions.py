"""Find the name for a "did you mean" hint."""

from __future__ import annotations

from collections.abc import Iterable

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


def _is_slip(typed: str, meant: str) -> bool:
    """Return True if one word contains the other, or they differ only in one letter or in the order of letters."""
    if typed in meant or meant in typed or sorted(typed) == sorted(meant):
        return True
    return len(typed) == len(meant) and sum(left != right for left, right in zip(typed, meant, strict=True)) == 1
