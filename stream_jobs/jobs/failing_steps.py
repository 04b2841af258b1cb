"""Decide which steps count as failing, when they fail for some rows and succeed for others.

A step has recovered once it has processed rows without an error, and its last failure is RECOVERY_MIN_S old. A device
that sends every ten minutes fails only that often, so the wait grows to twice the longest pause between two failures,
up to RECOVERY_MAX_S.

Limits: a restart forgets the failures, which is right after an edit of the job.
"""

from dataclasses import dataclass

from edgewater.status.jobs import FailureEntry
from edgewater.system.clock import Clock

RECOVERY_MIN_S = 60.0
RECOVERY_MAX_S = 3600.0


@dataclass(slots=True)
class _Failures:
    entry: FailureEntry
    failed_s: float
    recovery_s: float
    has_succeeded: bool = False


class FailingSteps:
    """The recent failures of one job's steps. One thread records them, and any thread may list them."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._steps: dict[str, _Failures] = {}

    def record_failure(self, step: str, dead_letters: int, error: str) -> None:
        now_s = self._clock.monotonic_s()
        recovery_s = RECOVERY_MIN_S
        earlier = self._steps.get(step)
        if earlier is not None and (pause_s := now_s - earlier.failed_s) < RECOVERY_MAX_S:
            recovery_s = min(max(earlier.recovery_s, 2 * pause_s), RECOVERY_MAX_S)
            dead_letters += earlier.entry["batches"]
        entry: FailureEntry = {
            "step": step,
            "batches": dead_letters,
            "last_error": error,
            "at": self._clock.time_us() / 1e6,
        }
        self._steps[step] = _Failures(entry, now_s, recovery_s)

    def record_success(self, step: str) -> None:
        """Record that `step` was given rows and failed for none of them."""
        if (failures := self._steps.get(step)) is not None:
            failures.has_succeeded = True

    def list_entries(self) -> list[FailureEntry]:
        """Return the entries of `failing` for the status file."""
        now_s = self._clock.monotonic_s()
        return [
            failures.entry
            for failures in self._steps.copy().values()
            if not failures.has_succeeded or now_s < failures.failed_s + failures.recovery_s
        ]
