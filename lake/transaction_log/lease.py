"""Leader election: when the leader lease may be taken from its holder, judged from outside.

The log's state makes a lease safe: a publication under an older one is refused, and each table's Delta log takes an
application's transaction once. What is decided here is only how soon somebody else goes on, so clocks may be wrong
without harm.

**Delivery**: nothing depends on this module being right. **Bounds**: a holder that shows no sign of life (a lease or a
publication) for the lease's duration loses it; one that is seen to be dead at the same place loses it at once. A round
of applying that takes long shows `RENEWALS_MAX` times that it lives, and then no more: it may hang.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from types import TracebackType

from edgewater.errors import RetryError
from edgewater.system.clock import Clock
from lake.transaction_log.log_state import LeaseState

__all__ = ["LEASE_DURATION_MS", "RENEWALS_MAX", "LeaseWatch", "Renewal", "own_place", "own_process", "process_is_gone"]

LEASE_DURATION_MS = 5_000
RENEWALS_MAX = 36
_RENEWED_EVERY_S = LEASE_DURATION_MS / 3000
_LOOKED_EVERY_S = 0.05


def _line(path: str) -> str:
    try:
        return Path(path).read_text(encoding="utf-8").strip()
    except OSError:
        return ""


def own_place() -> str:
    """What processes that can see each other share: boot id and process id namespace; empty where it is not known."""
    return _place_of(os.getpid())


@lru_cache(maxsize=1)
def _place_of(_own: int) -> str:
    boot = _line("/proc/sys/kernel/random/boot_id")
    try:
        namespace = os.readlink("/proc/self/ns/pid")
    except OSError:
        return ""
    return f"{boot} {namespace}" if boot else ""


def _started(process: int) -> str:
    """Start time of a process in clock ticks since boot (proc(5), field 22), so that a reused id is seen as another."""
    stat = _line(f"/proc/{process}/stat")
    fields = stat.rpartition(")")[2].split()
    if len(fields) < 20 or fields[0] in ("Z", "X"):
        return ""
    return fields[19]


def own_process() -> str:
    """This process: `<id> <start time>`."""
    return f"{os.getpid()} {_started(os.getpid())}"


def process_is_gone(place: str, process: str) -> bool:
    """Whether a process of this very place is surely not running any more."""
    if not place or place != own_place():
        return False
    identifier, _, started = process.partition(" ")
    return identifier.isdecimal() and bool(started) and _started(int(identifier)) != started


class LeaseWatch:
    """Watches the present lease by the own monotonic clock, counted from when each sign of life was first seen."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._sign: tuple[int, int] | None = None
        self._seen_s = 0.0
        self._looked: tuple[int, float] | None = None

    def free(self, state: LeaseState | None) -> bool:
        """Whether the lease may be taken now."""
        if state is None or state.lease.duration_ms == 0:
            return True
        if self._holder_is_gone(state):
            return True
        duration_s = state.lease.duration_ms / 1000
        sign = (state.number, state.sign_number)
        if sign != self._sign:
            first = self._sign is None
            self._sign, self._seen_s = sign, self._clock.monotonic_s()
            # Only at first sight is the age taken from the wall clocks, so that a lake left alone opens at once.
            return first and self._clock.time_us() - state.sign_us > duration_s * 1e6
        return self._clock.monotonic_s() - self._seen_s > duration_s

    def _holder_is_gone(self, state: LeaseState) -> bool:
        """Looked at now and then only: whoever waits to be applied asks every few milliseconds."""
        now_s = self._clock.monotonic_s()
        if self._looked is not None and self._looked[0] == state.number and now_s - self._looked[1] < _LOOKED_EVERY_S:
            return False
        self._looked = state.number, now_s
        return process_is_gone(state.lease.place, state.lease.process)


class Renewal:
    """While its block lasts, calls `renew` three times a lease's duration, until that returns False: the lease is lost,
    or it has been called `RENEWALS_MAX` times."""

    def __init__(self, renew: Callable[[], bool]) -> None:
        self._renew = renew
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, name="lake-lease", daemon=True)

    def __enter__(self) -> None:
        self._thread.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._over.set()
        self._thread.join()

    def _run(self) -> None:
        for _ in range(RENEWALS_MAX):
            if self._over.wait(_RENEWED_EVERY_S):
                return
            try:
                if not self._renew():
                    return
            except RetryError:
                continue  # not this time; if the lease is lost meanwhile, whoever has it goes on
