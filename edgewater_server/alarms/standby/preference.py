"""Decide when a cluster's first host may take the alarms from a host that runs them.

Each handover pauses the controls. So a first host whose term has ended by a crash or by yielding waits FIRST_WAIT_S,
and each further failure doubles that. A term is counted as a failure when it begins, because a crash writes nothing.

Limits: the wait is at most WAIT_MAX_S. No wall clock takes part, so a restart begins the wait anew. An orderly stop of
the owner, or a term of RECOVERED_S, clears the earlier failures.
"""

import logging
import math
import time
from collections.abc import Callable
from pathlib import Path

from edgewater.system.attempt_counter import AttemptCounter
from edgewater.text.units import format_duration
from stream_jobs.cluster.hosts import CLUSTER_FOLDER, FIRST_HOST, get_host_name, is_in_cluster

_log = logging.getLogger("edgewater.alarms")

FIRST_WAIT_S = 60.0
WAIT_MAX_S = 3600.0
RECOVERED_S = 3600.0
_FAILURES_FILE = Path(CLUSTER_FOLDER, "alarm-failures")


def is_first_of_cluster() -> bool:
    """Return True on a cluster's first host. That changes when the first further host joins, or the last is retired."""
    return get_host_name() == FIRST_HOST and is_in_cluster()


class FirstHostPreference:
    """The failures of the service in the data folder `directory`. Other services than the first host's count none."""

    def __init__(self, directory: Path, monotonic_s: Callable[[], float] = time.monotonic) -> None:
        self._monotonic_s = monotonic_s
        # The counter doubles the wait for the first failure too.
        self._failures = AttemptCounter(
            directory / _FAILURES_FILE, first_wait_s=FIRST_WAIT_S / 2, wait_max_s=WAIT_MAX_S
        )
        self._term_began_s: float | None = None
        self._due_s = -math.inf
        if self._failures.count and is_first_of_cluster():
            self._begin_wait()

    @property
    def is_due(self) -> bool:
        """Whether this is a cluster's first host, and has no wait left."""
        return self._monotonic_s() >= self._due_s and is_first_of_cluster()

    def note_ownership(self) -> None:
        """Record that the service is the owner. Call this before each pass."""
        if self._term_began_s is None:
            if is_first_of_cluster():
                self._term_began_s = self._monotonic_s()
                self._failures.save(self._failures.count + 1)
        elif self._failures.count > 1 and self._monotonic_s() - self._term_began_s >= RECOVERED_S:
            self._failures.save(1)  # This term may still fail.

    def note_orderly_stop(self) -> None:
        """Record that the service stops because it was asked to."""
        if self._term_began_s is not None:
            self._term_began_s = None
            self._failures.save(0)

    def note_release(self) -> None:
        """Record that the service has left the election. If that ends a term, the term has failed."""
        if self._term_began_s is not None:
            self._term_began_s = None
            self._begin_wait()

    def _begin_wait(self) -> None:
        wait_s = self._failures.wait_s
        self._due_s = self._monotonic_s() + wait_s
        _log.info("after its failure, this host leaves the alarms to another for %s", format_duration(wait_s))
