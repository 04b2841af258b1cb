"""Explain why a function's process has ended, if neither it nor the agent has given a reason.

A process that the kernel kills for lack of memory gets an ordinary SIGKILL. Only the kernel's count of such kills tells
the two apart, because the agent may not read the kernel's log.
"""

from __future__ import annotations

import signal

from edgewater.system.processes.machine_memory import count_oom_kills, read_memory_limit, read_physical_memory
from edgewater.text.units import format_size

SAMPLE_INTERVAL_S = 30.0
_CRASH_SIGNALS = ("SIGSEGV", "SIGBUS", "SIGABRT", "SIGFPE")


def describe_exit_status(status: int) -> str:
    """Return a phrase such as "killed by SIGTERM" for a status that is negative for a signal."""
    if status >= 0:
        return f"ended with status {status}"

    try:
        name = signal.Signals(-status).name
    except ValueError:
        return f"killed by signal {-status}"

    if name == "SIGILL":
        return "crashed with SIGILL: a library may be built for a newer processor"
    if name in _CRASH_SIGNALS:
        return f"crashed with {name} in native code"
    return f"killed by {name}"


class ExitExplainer:
    """Attributes each of the kernel's recent kills to at most one process."""

    def __init__(self) -> None:
        self._explained_kills = self._sampled_kills = count_oom_kills()
        self._next_sample_s = 0.0

    def forget_old_kills(self, now_s: float) -> None:
        """Discard the kills that no function's exit has followed, because they hit other programs. Call this often."""
        if now_s >= self._next_sample_s:
            self._next_sample_s = now_s + SAMPLE_INTERVAL_S
            self._explained_kills = max(self._explained_kills, self._sampled_kills)
            self._sampled_kills = count_oom_kills()

    def explain(self, status: int | None) -> str:
        """Return the cause of an exit. The status is None if the process has died with the fork server."""
        if status in (None, -signal.SIGKILL) and count_oom_kills() > self._explained_kills:
            self._explained_kills += 1
            return f"killed for lack of memory: {_describe_memory()}"
        if status is None:
            return "killed together with the parent of the function processes"
        return describe_exit_status(status)


def _describe_memory() -> str:
    physical = format_size(read_physical_memory())
    limit = read_memory_limit()
    if limit is None:
        return f"the machine has {physical} for all its programs"
    return f"the agent and its functions may use {format_size(limit)} of the machine's {physical}"
