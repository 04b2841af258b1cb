"""Format a count together with its noun."""

from __future__ import annotations

__all__ = ["count_of"]


def count_of(count: int, singular: str, plural: str = "") -> str:
    """Return "1 alarm" or "2 alarms". Give `plural` for a noun that does not simply add an s."""
    return f"{count} {singular if count == 1 else plural or singular + 's'}"
