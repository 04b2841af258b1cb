"""Let a new owner wait for the last commit of the alarm service that it displaces.

That commit would fence a new owner that has already loaded the state. And if the new owner committed first, the old
one's deliveries would be unrecorded, and repeated.

Limits: the wait is at most WAIT_MAX_S, because the old owner may hang or have lost the lake.
"""

import logging

from edgewater.errors import RetryError
from edgewater.system.clock import Clock, read_utc
from edgewater_server.alarms.saved_state import SavedState
from lake.commits import Commits

_log = logging.getLogger("edgewater.alarms")

WAIT_MAX_S = 15.0
_CONTESTED_S = 2 * WAIT_MAX_S


class Handover:
    """One handover, which begins when the group has chosen this service."""

    def __init__(self, lake: Commits, clock: Clock) -> None:
        self._clock = clock
        self._began_s = clock.monotonic_s()
        self._state = SavedState(lake, clock, read_utc(clock))

    @property
    def is_contested(self) -> bool:
        """Whether the old owner may still commit, so that being fenced is no reason to stand back.

        One that was chosen only a moment ago has stored nothing yet, and so `is_ready()` does not wait for it.
        """
        return self._clock.monotonic_s() - self._began_s < _CONTESTED_S

    def is_ready(self) -> bool:
        """Return True if the last owner has stopped in order, or has had its time."""
        if self._clock.monotonic_s() - self._began_s >= WAIT_MAX_S:
            _log.info("the last owner has not stopped in %g s; continuing from its last stored state", WAIT_MAX_S)
            return True

        try:
            self._state.load()
        except RetryError as error:
            _log.debug("the last owner's state cannot be read yet: %s", error)
            return False
        return not self._state.follows_crash
