"""Reap the processes that `up` has adopted but does not supervise: engines, and the children of killed services."""

import contextlib
import os

ZOMBIE_S = 2.0
"""A zombie stays at least this long. Until then, whoever has started it can learn its exit status."""


class OrphanReaper:
    """Takes every child that remains a zombie for an orphan. So poll it right after all other children were polled."""

    def __init__(self) -> None:
        self._zombies: list[int] = []
        self._reap_at_s = 0.0

    def poll(self, now_s: float) -> None:
        if now_s < self._reap_at_s:
            return
        self._reap_at_s = now_s + ZOMBIE_S

        for pid in self._zombies:
            with contextlib.suppress(ChildProcessError):  # It was no orphan.
                os.waitpid(pid, os.WNOHANG)
        self._zombies = _list_zombies()


def _list_zombies() -> list[int]:
    if not _has_exited(os.P_ALL, 0):
        return []
    return [int(name) for name in os.listdir("/proc") if name.isdecimal() and _has_exited(os.P_PID, int(name))]


def _has_exited(id_type: int, pid: int) -> bool:
    try:
        return os.waitid(id_type, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None
    except ChildProcessError:
        return False
