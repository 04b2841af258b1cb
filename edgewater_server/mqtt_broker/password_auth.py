"""Who comes to the embedded broker with a user and a password, and what that opens.

**Delivery**: the file is read again when it has changed. **Bounds**: one check at a time, in a thread; after
FAILURES_MAX wrong passwords in a minute a user has to wait, at that address.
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
    """Those in `file`."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._stamp: tuple[int, int] | None = None
        self._attempts = Attempts(FAILURES_MAX)
        self._checking = asyncio.Lock()
        self.sensors: dict[str, Sensor] = {}

    def changed(self) -> set[str]:
        """Read the file anew where it is another one; the users whose password is new or gone."""
        try:
            found = self._file.stat()
            stamp = (found.st_ino, found.st_mtime_ns)
        except OSError:
            stamp = None
        if stamp == self._stamp:
            return set()
        self._stamp = stamp
        try:
            now = read_sensors(self._file)
        except StopError as error:
            _log.error("the former passwords stay in use: %s", error)
            return set()
        before, self.sensors = self.sensors, now
        return {name for name, _ in now.items() ^ before.items()}

    def rules(self) -> list[Rule]:
        """What they may do."""
        return [rule for name in self.sensors for rule in sensor_rules(name)]

    async def refuses(self, address: str, user: str | None, password: str | None, *, plain_text: bool) -> str:
        """Why the client at `address` does not come in, with what to do; empty: it does."""
        if plain_text and not ipaddress.ip_address(address).is_private:
            return "came in plain text from outside the local network; have it use TLS and the port for that"
        if not user:
            return (
                "showed no certificate and no password. `edgewater enroll` prints the line by which a machine joins, "
                "`edgewater enroll NAME --password` gives a small device a password"
            )
        how = f"`edgewater enroll {user} --password`"
        if user not in self.sensors:
            return f"came as {quoted(user)}, which has no password here; {how} makes one"
        who = f"{address} {user}"
        if not self._attempts.allowed(who, time.monotonic()):
            return f"came as {quoted(user)} with too many wrong passwords; it has to wait a minute"
        async with self._checking:
            right = await asyncio.to_thread(fits, password or "", self.sensors[user])
        if right:
            return ""
        self._attempts.failed(who, time.monotonic())
        return f"came as {quoted(user)} with a wrong password; {how} makes a new one"
