"""Tune Python's garbage collector for processes that handle many small records."""

from __future__ import annotations

import gc

__all__ = ["tune_garbage_collector"]

_YOUNG_OBJECTS = 50_000


def tune_garbage_collector() -> None:
    """Make garbage collection less frequent. Call this once the process has finished its imports and setup.

    By default the collector runs after every 700 new objects. It repeatedly finds the in-flight records alive, and
    their survival triggers full collections that traverse all modules and all per-device state.
    """
    gc.freeze()
    gc.set_threshold(_YOUNG_OBJECTS)
