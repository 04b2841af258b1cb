"""Authenticate the embedded broker's password users, and provide their ACL rules.

The password file is reloaded when it changes.

Limits: one password is verified at a time, in a thread. After FAILURES_MAX wrong passwords in a minute, that user must
wait before trying again from the same address.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import time
from pathlib import Path

from edgewater.errors import StopError, quoted
from edgewater_server.ca.rate_limit import Attempts
from edgewater_server.ca.sensor_passwords import Sensor, fits, read_sensors

from .acl import Rule
from .sensor_acl import sensor_rules

__all__ = ["Logins"]

_log = logging.getLogger(__name__)
FAILURES_MAX = 20


class Logins:
    """Authenticates the users in a password file."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._stamp: tuple[int, int] | None = None
        self._attempts = Attempts(FAILURES_MAX)
        self._checking = asyncio.Lock()
        self.sensors: dict[str, Sensor] = {}

    def changed(self) -> set[str]:
        """Reload the file if it has changed, and return the users who were added, changed or removed."""
        try:
            file_stat = self._file.stat()
            stamp = (file_stat.st_ino, file_stat.st_mtime_ns)
        except OSError:
            stamp = None
        if stamp == self._stamp:
            return set()
        self._stamp = stamp
        try:
            current = read_sensors(self._file)
        except StopError as error:
            _log.error("the previous passwords stay in use: %s", error)
            return set()
        previous = self.sensors
        self.sensors = current
        return {name for name, _ in current.items() ^ previous.items()}

    def rules(self) -> list[Rule]:
        """Return the ACL rules of all password users."""
        return [rule for name in self.sensors for rule in sensor_rules(name)]

    async def refuses(self, address: str, user: str | None, password: str | None, *, plain_text: bool) -> str:
        """Return the reason for rejecting the client at `address`, with the remedy, or "" if the login is valid."""
        if plain_text and not ipaddress.ip_address(address).is_private:
            return "connected in plain text from outside the local network; configure it to use the TLS port"
        if not user:
            return (
                "presented no certificate and no password. `edgewater enroll` prints the command for joining, "
                "`edgewater enroll NAME --password` gives a small device a password"
            )
        command = f"`edgewater enroll {user} --password`"
        if user not in self.sensors:
            return f"failed to log in as {quoted(user)}: unknown user; {command} creates it"
        limiter_key = f"{address} {user}"
        if not self._attempts.allowed(limiter_key, time.monotonic()):
            return f"failed to log in as {quoted(user)}: too many wrong passwords; it has to wait a minute"
        async with self._checking:
            is_correct = await asyncio.to_thread(fits, password or "", self.sensors[user])
        if is_correct:
            return ""
        self._attempts.failed(limiter_key, time.monotonic())
        return f"failed to log in as {quoted(user)}: wrong password; {command} creates a new one"
