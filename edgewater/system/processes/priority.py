"""Let a service give the processes that do its heavy work a lower CPU priority than its own."""

from __future__ import annotations

import os
from contextlib import suppress

_NICE_INCREMENT = 10


class ChildPriority:
    """The service sets `is_low`, and the code that starts such a process calls `apply()`."""

    def __init__(self) -> None:
        self.is_low = False

    def apply(self, pid: int) -> None:
        """Call it right after the start, because on Linux only a process's later threads inherit its priority."""
        if self.is_low:
            with suppress(OSError):  # It may have ended already.
                os.setpriority(os.PRIO_PROCESS, pid, os.getpriority(os.PRIO_PROCESS, 0) + _NICE_INCREMENT)


child_priority = ChildPriority()
