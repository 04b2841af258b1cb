"""Parse the times by which users select rows and snapshots."""

from __future__ import annotations

from datetime import UTC, datetime

from edgewater.errors import RejectError, quote_value

__all__ = ["parse_timestamp"]


def parse_timestamp(value: datetime | str) -> datetime:
    """Convert a datetime or an ISO 8601 string to UTC. Raise RejectError if it is invalid or has no time zone."""
    if isinstance(value, str):
        try:
            value = datetime.fromisoformat(value)
        except ValueError:
            raise RejectError(f"{quote_value(value)} is not a time; write it like 2026-01-01T00:00Z") from None
    if value.tzinfo is None:
        raise RejectError(
            f"{value.isoformat()} has no time zone; add one: {value.isoformat()}Z as text, or tzinfo=datetime.UTC"
        )
    return value.astimezone(UTC)
