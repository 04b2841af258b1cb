"""Wait for a condition. At the deadline, raise AssertionError with what was expected and what was last seen."""

import asyncio
import os
import time
from collections.abc import Callable

PATIENCE = float(os.environ.get("EDGEWATER_PATIENCE", "1"))
"""The factor for every deadline. Raise it on an overloaded machine."""
DEADLINE_S = 60 * PATIENCE
"""How long a test waits before it fails instead of hanging. A passing test never waits this long."""
_PAUSE_MAX_S = 0.5


def until[T](
    condition: Callable[[], T | None], timeout_s: float = DEADLINE_S, what: str = "", poll_s: float = 0.01
) -> T:
    """Call `condition` until it returns a true value, and return that value.

    The pause between calls starts at `poll_s` and grows to at most 0.1 s. It is also longer than the call took, so that
    polling leaves CPU time for the awaited work. `condition` is called at least once. After `timeout_s`, raise
    AssertionError with the last value. `what` completes the message "waited N s for ...".

    For a wait that is long by nature, pass a multiple of `DEADLINE_S`, never a number of seconds.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        started_s = time.monotonic()
        result = condition()
        if result:
            return result
        now = time.monotonic()
        if now >= deadline:
            name = what or getattr(condition, "__name__", "the condition")
            raise AssertionError(f"waited {timeout_s} s for {name}; last seen: {result!r}")
        time.sleep(max(poll_s, min(3 * (now - started_s), deadline - now, _PAUSE_MAX_S)))
        poll_s = min(poll_s * 1.5, 0.1)


async def until_async[T](condition: Callable[[], T | None], what: str = "") -> T:
    """Like `until`, but let the event loop run between the calls of `condition`."""
    deadline = time.monotonic() + DEADLINE_S
    while not (result := condition()):
        if time.monotonic() >= deadline:
            raise AssertionError(f"waited {DEADLINE_S} s for {what or 'the condition'}; last seen: {result!r}")
        await asyncio.sleep(0.005)
    return result
