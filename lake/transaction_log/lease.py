"""Leader election: decide when another process may take over the leader lease.

Safety does not depend on this module. A publication under an outdated lease is rejected, and each Delta log accepts a
transaction only once. This module decides only how soon another process takes over, so wrong clocks do no harm.

Limits: a holder loses the lease if it writes no lease or publication record for the lease's duration. A holder that is
seen to be dead on the same machine loses it immediately. A long round of applying renews the lease at most
`RENEWALS_MAX` times, because it might be hanging.
"""

import os
import threading
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from types import TracebackType

from edgewater.errors import RetryError
from edgewater.system.clock import Clock
from lake.transaction_log.log_state import LeaseState

LEASE_DURATION_MS = 5_000
RENEWALS_MAX = 36
_RENEWAL_INTERVAL_S = LEASE_DURATION_MS / 3000
_LIVENESS_CHECK_INTERVAL_S = 0.05


def _read_text_or_empty(path: str) -> str:
    try:
        return Path(path).read_text(encoding="utf-8").strip()
    except OSError:
        return ""


def get_process_namespace() -> str:
    """Return the boot id and PID namespace, which are equal for processes that can see each other; empty if unknown."""
    return _read_process_namespace(os.getpid())


@lru_cache(maxsize=1)
def _read_process_namespace(_pid: int) -> str:
    """The argument is only the key of the cache, so that a forked process reads its own namespace."""
    boot = _read_text_or_empty("/proc/sys/kernel/random/boot_id")
    try:
        namespace = os.readlink("/proc/self/ns/pid")
    except OSError:
        return ""
    return f"{boot} {namespace}" if boot else ""


def _read_start_time(process: int) -> str:
    """Return a process's start time in clock ticks since boot (proc(5), field 22), which exposes a reused PID."""
    stat = _read_text_or_empty(f"/proc/{process}/stat")
    # The second field is the program's name in parentheses, which may contain spaces and parentheses itself.
    fields = stat.rpartition(")")[2].split()
    if len(fields) < 20 or fields[0] in ("Z", "X"):  # These are the states of a zombie and of a dead process.
        return ""
    return fields[19]


def get_process_identity() -> str:
    """Return `<pid> <start time>` for this process."""
    return f"{os.getpid()} {_read_start_time(os.getpid())}"


def process_is_gone(place: str, process: str) -> bool:
    """Return True only if `process` belongs to our own namespace, `place`, and has certainly exited."""
    if not place or place != get_process_namespace():
        return False
    identifier, _, started = process.partition(" ")
    return identifier.isdecimal() and bool(started) and _read_start_time(int(identifier)) != started


class LeaseMonitor:
    """Detects an expired lease by the local monotonic clock, counting from when the holder's last activity was first
    seen.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._last_activity: tuple[int, int] | None = None
        self._seen_s = 0.0
        self._last_liveness_check: tuple[int, float] | None = None
        self._was_gone = False

    def is_free(self, state: LeaseState | None) -> bool:
        """Return True if the lease may be taken over now."""
        if state is None or state.lease.duration_ms == 0:
            return True
        if self._holder_is_gone(state):
            return True

        duration_s = state.lease.duration_ms / 1000
        activity = (state.number, state.sign_number)
        if activity != self._last_activity:
            first = self._last_activity is None
            self._last_activity = activity
            self._seen_s = self._clock.monotonic_s()
            # Wall clocks are used only on the first check, so that a lake that nobody has used for a while opens
            # immediately.
            return first and self._clock.time_us() - state.sign_us > duration_s * 1e6
        return self._clock.monotonic_s() - self._seen_s > duration_s

    def _holder_is_gone(self, state: LeaseState) -> bool:
        """Return True if the holder has exited.

        The check is rate-limited, because waiting writers call it very often.
        """
        now_s = self._clock.monotonic_s()
        if self._last_liveness_check is not None:
            checked_lease, checked_at_s = self._last_liveness_check
            if checked_lease == state.number and now_s - checked_at_s < _LIVENESS_CHECK_INTERVAL_S:
                return self._was_gone

        self._last_liveness_check = state.number, now_s
        self._was_gone = process_is_gone(state.lease.place, state.lease.process)
        return self._was_gone


class Renewal:
    """Calls `renew` three times per lease duration while the context is open.

    It stops when `renew` returns False, which means that the lease is lost, or after `RENEWALS_MAX` calls.
    """

    def __init__(self, renew: Callable[[], bool]) -> None:
        self._renew = renew
        self._stop_requested = threading.Event()
        self._thread = threading.Thread(target=self._run, name="lake-lease", daemon=True)

    def __enter__(self) -> None:
        self._thread.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop_requested.set()
        self._thread.join()

    def _run(self) -> None:
        for _ in range(RENEWALS_MAX):
            if self._stop_requested.wait(_RENEWAL_INTERVAL_S):
                return
            try:
                if not self._renew():
                    return
            except RetryError:
                continue  # If the lease is lost in the meantime, the new leader continues the work.
