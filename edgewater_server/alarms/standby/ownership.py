"""Decide which of a lake's alarm services is the owner, which evaluates and sends. The others stand by.

Services that share a directory use a file lock. Those of a cluster use a consumer group (`group_ownership.py`). Those
in the directory of an `up` with an external log use both.

Guarantees: a service that cannot find out is an owner, because duplicates are better than no alarms. If there are two
owners, the lake fences one of them.
"""

import enum
import os
from pathlib import Path
from typing import Protocol

from edgewater.system.files.file_locks import try_lock, unlock

_LOCK_FILE = "alarms.lock"


class Role(enum.Enum):
    UNDECIDED = enum.auto()
    OWNER = enum.auto()
    STANDBY = enum.auto()


class Ownership(Protocol):
    """One service's claim. `problem` says why it is an owner without having been chosen, or is ""."""

    problem: str

    @property
    def displaces_owner(self) -> bool:
        """Whether this service was chosen as soon as it applied, so that the last owner may still be running."""
        ...

    @property
    def is_standby(self) -> bool:
        """Whether another service has been chosen. Any thread may read this."""
        ...

    def claim(self) -> Role:
        """Apply for the ownership if that has not been done, and return the current role. It does not block."""
        ...

    def release(self) -> None:
        """Give up the ownership, or the wait for it."""
        ...


class FileOwnership:
    """The owner holds a lock on a file in `directory`. The kernel releases it when the process is killed."""

    def __init__(self, directory: Path) -> None:
        self._file = directory / _LOCK_FILE
        self._descriptor: int | None = None
        self._is_locked = False
        self.problem = ""

    @property
    def is_standby(self) -> bool:
        return not (self._is_locked or self.problem)

    @property
    def displaces_owner(self) -> bool:
        return False

    def claim(self) -> Role:
        if not self._is_locked and not self.problem:
            try:
                if self._descriptor is None:
                    self._file.parent.mkdir(parents=True, exist_ok=True)
                    self._descriptor = os.open(self._file, os.O_RDWR | os.O_CREAT, 0o600)
                self._is_locked = try_lock(self._descriptor)
            except OSError as error:
                self.problem = f"{self._file} cannot be locked: {error.strerror}"
        return Role.STANDBY if self.is_standby else Role.OWNER

    def release(self) -> None:
        if self._descriptor is not None:
            if self._is_locked:
                unlock(self._descriptor)
            os.close(self._descriptor)
        self._descriptor = None
        self._is_locked = False
        self.problem = ""


class ChainedOwnership:
    """Applies for `second` only as the owner of `first`.

    A standby in the directory of `up` may know nothing of the log, so the file lock must still keep it from running.
    """

    def __init__(self, first: Ownership, second: Ownership) -> None:
        self._first = first
        self._second = second
        self.problem = ""

    @property
    def is_standby(self) -> bool:
        return self._first.is_standby or self._second.is_standby

    @property
    def displaces_owner(self) -> bool:
        return self._second.displaces_owner

    def claim(self) -> Role:
        role = self._first.claim()
        if role is Role.OWNER:
            role = self._second.claim()
        self.problem = self._second.problem or self._first.problem
        return role

    def release(self) -> None:
        self._second.release()
        self._first.release()
        self.problem = ""
