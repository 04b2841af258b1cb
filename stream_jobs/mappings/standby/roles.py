"""The roles that a mapping service can have for each of its mappings."""

from __future__ import annotations

import enum

__all__ = ["Role"]


class Role(enum.Enum):
    OWNER = "owner"
    STANDBY = "standby"
    UNDECIDED = "undecided"
    """The service has not heard from the group yet, or has lost it."""
