"""Python's garbage collector, set for processes through which many small records pass."""

from __future__ import annotations

import gc

__all__ = ["collect_seldom"]

_YOUNG_OBJECTS = 50_000


def collect_seldom() -> None:
    """Call it when the process has loaded what it needs.

    By default the collector runs after 700 new objects, so it finds every record that is under way alive, again and
    again, and then goes through all modules and all devices for them."""
    gc.freeze()
    gc.set_threshold(_YOUNG_OBJECTS)
