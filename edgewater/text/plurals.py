"""Format a count together with its noun."""

from __future__ import annotations


def count_of(count: int, singular: str, plural: str = "") -> str:
    """Return "1 alarm" or "2,000 alarms". Give `plural` for a noun that does not simply add an s."""
    return f"{count:,} {singular if count == 1 else plural or singular + 's'}"


def format_days(seconds: float) -> str:
    """Return a duration in days, such as "1 day" or "1.5 days"."""
    return "1 day" if seconds == 86_400 else f"{seconds / 86_400:g} days"
