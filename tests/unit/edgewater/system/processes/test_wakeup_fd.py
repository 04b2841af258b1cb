"""The file descriptor that wakes up an event loop."""

import os
import select
from contextlib import closing

from edgewater.system.processes.wakeup_fd import Wakeup


def readable(wakeup):
    """Return True if the descriptor is readable right now."""
    return bool(select.select([wakeup], [], [], 0)[0])


def test_wake_during_clear_does_not_suppress_later_wakes(monkeypatch):
    """That wake itself may be drained, which is harmless because the loop checks for work after clearing."""
    with closing(Wakeup()) as wakeup:
        wakeup.wake()
        assert readable(wakeup)
        with monkeypatch.context() as patch:
            patch.setattr(os, "read", lambda *what, read=os.read: (wakeup.wake(), read(*what))[1])
            wakeup.clear()
        assert not readable(wakeup)
        wakeup.wake()
        assert readable(wakeup)
