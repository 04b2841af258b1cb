"""Tune Python's garbage collector for processes that handle many small records."""

from __future__ import annotations

import gc
import threading
import time

_YOUNG_OBJECTS = 50_000
_INTERVAL_S = 60.0
_MAX_CPU_SHARE = 0.001
"""A process with many objects waits longer than _INTERVAL_S, so that its timed collections cost at most this share."""


def tune_garbage_collector() -> None:
    """Make garbage collection less frequent. Call this once the process has finished its imports and setup.

    By default the collector runs after every 700 new objects. It repeatedly finds the in-flight records alive, and
    their survival triggers full collections that traverse all modules and all per-device state.
    """
    gc.freeze()
    gc.set_threshold(_YOUNG_OBJECTS)
    threading.Thread(target=_collect_periodically, name="garbage collector", daemon=True).start()


def _collect_periodically() -> None:
    """Free reference cycles on a timer, because a quiet process takes hours to create _YOUNG_OBJECTS objects."""
    cpu_s = 0.0
    while True:
        time.sleep(max(_INTERVAL_S, cpu_s / _MAX_CPU_SHARE))
        started_s = time.thread_time()
        gc.collect()
        cpu_s = time.thread_time() - started_s
