"""Authenticate the embedded broker's password users, and provide their ACL rules.

The password file is reloaded when it changes.

Limits: one password is verified at a time, in a thread. After FAILURES_MAX wrong passwords in a minute, that user must
wait before trying again from the same address.
"""

import asyncio
import ipaddress
import logging
import time
from pathlib import Path

from edgewater.errors import StopError, quote_value
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater_server.fleet.ca.rate_limit import FailureRateLimiter
from edgewater_server.fleet.ca.sensor_passwords import PasswordHashes, read_sensors, verify_sensor_password

from .acl import AclRule
from .sensor_acl import sensor_rules

_log = logging.getLogger(__name__)
FAILURES_MAX = 20


class PasswordAuthenticator:
    """Authenticates the users in a password file."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._file_version: FileVersion = None
        self._attempts = FailureRateLimiter(FAILURES_MAX)
        self._checking = asyncio.Lock()
        self.sensors: dict[str, PasswordHashes] = {}

    def reload(self) -> set[str]:
        """Reload the file if it has changed, and return the users who were added, changed or removed."""
        version = file_version(self._file)
        if version == self._file_version:
            return set()
        self._file_version = version
        try:
            current = read_sensors(self._file)
        except StopError as error:
            _log.error("the previous passwords stay in use: %s", error)
            return set()
        previous = self.sensors
        self.sensors = current
        return {name for name, _ in current.items() ^ previous.items()}

    def rules(self) -> list[AclRule]:
        """Return the ACL rules of all password users."""
        return [rule for name in self.sensors for rule in sensor_rules(name)]

    async def check_login(self, address: str, user: str | None, password: str | None, *, plain_text: bool) -> str:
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
            return f"failed to log in as {quote_value(user)}: unknown user; {command} creates it"
        limiter_key = f"{address} {user}"
        if not self._attempts.is_allowed(limiter_key, time.monotonic()):
            return f"failed to log in as {quote_value(user)}: too many wrong passwords; it has to wait a minute"
        async with self._checking:
            is_correct = await asyncio.to_thread(verify_sensor_password, password or "", self.sensors[user])
        if is_correct:
            return ""
        self._attempts.record_failure(limiter_key, time.monotonic())
        return f"failed to log in as {quote_value(user)}: wrong password; {command} creates a new one"
