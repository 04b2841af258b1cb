"""List the enrolled devices for the mappings of `up`; see `stream_jobs/ingest/mappings/enrolled_devices.py`.

Guarantees: a login is in the list before it can publish, unless the list cannot be written.

Limits: the last USERS_MAX revoked logins are remembered.
"""

import logging
import sqlite3
import time
from collections.abc import Collection
from pathlib import Path

import msgspec

from edgewater.errors import StopError
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_folder
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater_server.fleet.ca.database import DATABASE, read_machine_names
from edgewater_server.fleet.ca.host_messages import MACHINES
from edgewater_server.fleet.ca.sensor_passwords import USERS_MAX
from stream_jobs.ingest.mappings.enrolled_devices import ENROLLMENT_FILE, Enrollment, EnrollmentFile

from .acl import parse_grants
from .sensor_acl import LEVELS_BEFORE_LOGIN
from .settings import MqttSettings

_log = logging.getLogger(__name__)

_REVOCATION_MARGIN_US = 1_000_000
"""Covers the messages that arrive while a revoked client is being disconnected."""


class EnrollmentList:
    """Writes the list into the journals' folder. After a failure, the next `update()` tries again."""

    def __init__(self, folder: Path, settings: MqttSettings) -> None:
        self._folder = folder
        self._database = Path(settings.passwords).with_name(DATABASE) if settings.passwords else None
        self._database_version: FileVersion = None
        self.problems: list[str] = []
        """Why the last `update()` has left the list out of date."""

        self._written: Enrollment | None = None
        try:
            self._written = EnrollmentFile(folder).read() or Enrollment()
        except StopError as error:
            _log.warning("the list of enrolled devices is written anew: %s", error)

        grants = [rule.filter for rule in parse_grants(settings.grants) if rule.access in ("write", "readwrite")]
        self._current = msgspec.structs.replace(
            self._written or Enrollment(), shared_levels=LEVELS_BEFORE_LOGIN, granted_filters=tuple(grants)
        )

    def update(self, logins: Collection[str]) -> None:
        """Write the list if the logins or the certificates have changed."""
        earlier_problems, self.problems = self.problems, []
        self._write_if_changed(logins)
        for problem in self.problems:
            if problem not in earlier_problems:
                _log.error("%s", problem)

    def _write_if_changed(self, logins: Collection[str]) -> None:
        if not logins and self._written == Enrollment():
            return  # There has never been a password.

        self._set_logins(frozenset(logins))
        self._reload_machines()
        if self._current == self._written:
            return

        path = self._folder / ENROLLMENT_FILE
        try:
            make_folder(self._folder)
            with open_replacement(path, Sync.FILE) as file:
                file.write(msgspec.json.encode(self._current))
        except OSError as error:
            self._report(f"cannot write {path}: {error.strerror}")
        else:
            self._written = self._current

    def _set_logins(self, logins: frozenset[str]) -> None:
        if logins == self._current.logins:
            return
        revoked = [(name, at_us) for name, at_us in self._current.revoked_at_us.items() if name not in logins]
        until_us = time.time_ns() // 1000 + _REVOCATION_MARGIN_US
        revoked += [(name, until_us) for name in self._current.logins - logins]
        self._current = msgspec.structs.replace(self._current, logins=logins, revoked_at_us=dict(revoked[-USERS_MAX:]))

    def _reload_machines(self) -> None:
        if self._database is None:
            return
        # A cluster's further host has no CA, but a copy of the names.
        copy = self._database.with_name(MACHINES)
        path = copy if copy.exists() else self._database
        if (version := file_version(path)) == self._database_version:
            return

        try:
            machines = (
                frozenset(copy.read_text("utf-8", "replace").split()) if path == copy else read_machine_names(path)
            )
        except OSError as error:
            self._report(f"cannot read {path}: {error.strerror}")
        except sqlite3.Error as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_BUSY:
                self._report(f"cannot read {path}: {error}")
        else:
            self._database_version = version
            self._current = msgspec.structs.replace(self._current, machines=machines)

    def _report(self, problem: str) -> None:
        consequence = "until that works, the mappings do not learn which devices were enrolled since"
        self.problems.append(f"{problem}; {consequence}")
