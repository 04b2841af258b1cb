"""Find the name for a "did you mean" hint."""

from __future__ import annotations

from collections.abc import Iterable

__all__ = ["find_closest_name"]


def find_closest_name(name: str, candidates: Iterable[str]) -> str | None:
    """Return the candidate that `name` most likely misspells, or None if none is similar.

    >>> find_closest_name("devcie", ["device", "dir"])
    'device'
    """
    import difflib  # Only error messages need it, so a device does not load it at start.

    matches = difflib.get_close_matches(name, list(candidates), n=1)
    return matches[0] if matches else None
