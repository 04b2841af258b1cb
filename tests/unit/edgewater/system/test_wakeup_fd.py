"""A loop's wait is ended by each wake."""

import os
import select
from contextlib import closing

from edgewater.system.wakeup_fd import Wakeup


def readable(wakeup):
    """Without waiting."""
    return bool(select.select([wakeup], [], [], 0)[0])


def test_a_wake_while_it_is_cleared_holds_back_no_later_one(monkeypatch):
    """That one itself may be read away: the loop looks after it has cleared."""
    with closing(Wakeup()) as wakeup:
        wakeup.wake()
        assert readable(wakeup)
        with monkeypatch.context() as patch:
            patch.setattr(os, "read", lambda *what, read=os.read: (wakeup.wake(), read(*what))[1])
            wakeup.clear()
        assert not readable(wakeup)
        wakeup.wake()
        assert readable(wakeup)
