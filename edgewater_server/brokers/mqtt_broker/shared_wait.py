"""Let single messages of several sensors wait for each other, so that they share the journals' syncs.

Guarantees: the earliest deadline ends the wait of all messages. All journals share one wait, so a message that several
mappings want is written to their journals together.

Limits: a message waits for at most a tenth of the time for which its sender has paused, and never over _WAIT_S_MAX.
"""

import asyncio
from collections.abc import Callable

from edgewater.system.crash_points import crash_point

_PAUSE_SHARE = 0.1
"""A sender that waits for each acknowledgement loses at most this share of its rate."""
_WAIT_S_MAX = 0.25
"""Some clients resend a message after a second, which must also suffice for the sync and a slow link."""
_WAIT_S_MIN = 0.005
"""The event loop rounds its timeouts up to a millisecond, which would add too much to a shorter wait."""


def choose_wait_s(pause_s: float) -> float:
    """Return how long a message may wait if it comes `pause_s` after its connection's last acknowledgement."""
    wait_s = min(pause_s * _PAUSE_SHARE, _WAIT_S_MAX)
    return wait_s if wait_s >= _WAIT_S_MIN else 0.0


class SharedWait:
    def __init__(self) -> None:
        self._timer: asyncio.TimerHandle | None = None
        self._callbacks: set[Callable[[], None]] = set()

    def join(self, wait_s: float, on_end: Callable[[], None]) -> None:
        """Call `on_end` within `wait_s`. It is called once, however often it has joined this wait."""
        self._callbacks.add(on_end)

        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + wait_s
        if self._timer is not None:
            if self._timer.when() <= deadline_s:
                return
            self._timer.cancel()
        self._timer = loop.call_at(deadline_s, self.end)

    def end(self) -> None:
        """End the wait now, if there is one."""
        if self._timer is None:
            return

        crash_point("mqtt.wait.end.before")
        self._timer.cancel()
        self._timer = None
        callbacks, self._callbacks = self._callbacks, set()
        for on_end in callbacks:
            on_end()
