"""The kinds of file that `edgewater up` watches: how each is read, checked and handed to the services that use it.

Services read the copies that are written here, never the user's files (see `edgewater/system/last_good_files.py`).
"""

from __future__ import annotations

import contextlib
import os
import sys
import tomllib
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from edgewater.errors import EdgewaterError, StopError
from edgewater.limits import MIB
from edgewater.status.agent import AgentStatus, FunctionEntry
from edgewater.system.atomic_files import Sync, open_replacement
from edgewater.system.last_good_files import copy_path, version_of
from edgewater.system.own_command import edgewater_command
from edgewater.text.editor_encodings import decode_edited_file
from edgewater_server.supervisor import Supervisor

from .configuration import ALARM_SETTINGS, ALARM_TABLES

__all__ = ["FunctionFile", "JobFile", "SettingsFile", "Version", "WatchedFile", "write_copies"]

Version = Mapping[Path, bytes | None]
"""The content of a watched file and of the files that it names. None stands for a named file that is unreadable."""

FILE_BYTES_MAX = 4 * MIB
"""No loader accepts a larger file."""
_RELOADED_TABLES = {"alarms": ALARM_SETTINGS, "gateway": ("calls",)}
"""The tables of a settings file that a running service reloads, by service."""


def write_copies(folder: Path, version: Version) -> None:
    """Atomically replace the copy of each file of `version` in `folder`. Only the owner can read the copies."""
    for directory in (folder.parent, folder):
        directory.mkdir(mode=0o700, exist_ok=True)
    for path, content in version.items():
        if content is None:
            continue
        # The agent refers to its files by their resolved paths.
        for copy in {copy_path(folder, path), copy_path(folder, Path(os.path.realpath(path)))}:
            temporary = copy.with_name(f".{copy.name}")
            with open_replacement(copy, Sync.NOTHING, mode=0o600, temporary=temporary) as file:
                file.write(content)


def _read_file(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            content = file.read(FILE_BYTES_MAX + 1)
    except FileNotFoundError:
        raise StopError(f"{path} does not exist") from None
    except OSError as error:
        raise StopError(f"{path} cannot be read: {error.strerror}") from None
    if len(content) > FILE_BYTES_MAX:
        raise StopError(f"{path} has more than {FILE_BYTES_MAX} bytes; keep data in files of its own")
    return content


class WatchedFile(ABC):
    """A user's file, and the services that load it."""

    def __init__(self, path: Path, supervisor: Supervisor, services: Sequence[str]) -> None:
        self.path = path
        self.services = services
        self._supervisor = supervisor

    def read(self) -> Version:
        """Return the version that is saved now. Raise StopError if the file cannot be read."""
        return {self.path: _read_file(self.path)}

    def store(self, version: Version) -> None:
        """Make `version` the one that the services read from now on. Raise OSError if it cannot be written."""
        for service in self.services:
            write_copies(self._supervisor.copies_dir / service, version)

    def store_first(self, version: Version) -> None:
        """Store the version that the services start with."""
        self.store(version)

    @abstractmethod
    def check_command(self) -> Sequence[str]:
        """Return a command that exits with status 0 if the file loads."""

    @abstractmethod
    def reload(self) -> None:
        """Make the services load the stored version."""

    def load_error(self) -> str:
        """Return the reason why a running service rejects the version that it was last given, or an empty string."""
        return ""

    def is_loaded(self, version: Version) -> bool | None:  # noqa: ARG002 - for the kinds that report their version
        """Return whether the services run `version`, or None if they do not report which version they run."""
        return None

    def restart_warning(self, version: Version) -> str:  # noqa: ARG002 - only settings can need a restart
        """Return a message that names the changes in `version` that need a restart of `up`, or an empty string."""
        return ""


class JobFile(WatchedFile):
    """A job file. Its worker is restarted for each new version."""

    def check_command(self) -> Sequence[str]:
        return edgewater_command("jobs", "check", self.path)

    def reload(self) -> None:
        self._supervisor.restart(self.services[0])


class FunctionFile(WatchedFile):
    """A function file. The agent reloads it on a signal, while the functions of other files keep running."""

    def __init__(self, path: Path, supervisor: Supervisor, services: Sequence[str]) -> None:
        super().__init__(path, supervisor, services)
        self._earlier_errors: frozenset[tuple[str, str]] = frozenset()
        self._targets: set[Path] = set()
        """Every file that the path has resolved to. The agent knows it by the one that it saw when it started."""

    def store(self, version: Version) -> None:
        self._targets.add(Path(os.path.realpath(self.path)))
        super().store(dict.fromkeys([self.path, *self._targets], version[self.path]))

    def check_command(self) -> Sequence[str]:
        return edgewater_command("functions", "check", self.path)

    def reload(self) -> None:
        self._earlier_errors = self._get_load_errors()
        for agent in self.services:
            self._supervisor.restart(agent, by_signal=True)

    def load_error(self) -> str:
        return "; ".join(sorted(error for _, error in self._get_load_errors() - self._earlier_errors))

    def is_loaded(self, version: Version) -> bool:
        functions = self._get_functions()
        expected = version_of(version[self.path] or b"").hex()
        is_settled = all(function["state"] not in ("new", "starting") for function in functions)
        return is_settled and any(function["version"] == expected for function in functions)

    def _get_functions(self) -> list[FunctionEntry]:
        statuses = [self._supervisor.status(agent, AgentStatus) or AgentStatus() for agent in self.services]
        return [function for status in statuses for function in status.functions]

    def _get_load_errors(self) -> frozenset[tuple[str, str]]:
        """Return the name and error of each function that failed to load and may belong to this file."""
        return frozenset(
            (function["name"], function["last_error"])
            for function in self._get_functions()
            if function["last_error"] and not function["version"]
            # Until a file is loaded, the agent lists it under its path.
            if not os.path.isabs(function["name"]) or Path(function["name"]) in self._targets
        )


class SettingsFile(WatchedFile):
    """The settings file, together with the Python files of its alarm receivers.

    The alarms process and the gateway reload their rules. All other settings stay as they were when `up` started, also
    for a service that is restarted: the services must agree on them, and a check cannot tell whether they work.
    `start_alarms` is called when the file gets its first rule.
    """

    def __init__(self, path: Path, supervisor: Supervisor, start_alarms: Callable[[], None]) -> None:
        super().__init__(path, supervisor, tuple(_RELOADED_TABLES))
        self._start_alarms = start_alarms
        self._needs_alarms = False
        self._first_tables: Mapping[str, Any] = {}

    def read(self) -> Version:
        content = _read_file(self.path)
        version: dict[Path, bytes | None] = {}
        for file in _list_receiver_files(self._parse_tables(content)):
            version[path := self.path.parent / file] = None
            with contextlib.suppress(StopError):  # The check reports it, with the line that names the file.
                version[path] = _read_file(path)
        # The settings come last, because the alarms process reloads when their copy changes.
        return version | {self.path: content}

    def store_first(self, version: Version) -> None:
        self._first_tables = self._parse_tables(version[self.path])
        write_copies(self._supervisor.copies_dir, version)

    def store(self, version: Version) -> None:
        self._needs_alarms = "alarms" in self._reloading_services(version)
        for service in self._reloading_services(version):
            write_copies(self._supervisor.copies_dir / service, version)

    def check_command(self) -> Sequence[str]:
        return (sys.executable, "-P", "-m", "edgewater_server.stack.settings_check", str(self.path))

    def reload(self) -> None:
        """The alarms process and the gateway notice by themselves that their copy has changed."""
        if self._needs_alarms and "alarms" not in self._supervisor.services:
            self._start_alarms()

    def restart_warning(self, version: Version) -> str:
        tables = self._parse_tables(version[self.path])
        reloaded = {name for service in self._reloading_services(version) for name in _RELOADED_TABLES[service]}
        changes = [
            change
            for name in sorted({*tables, *self._first_tables} - reloaded)
            for change in _list_changes(name, self._first_tables.get(name), tables.get(name))
        ]
        return f"restart `edgewater up` to apply the changes to {', '.join(changes)}" if changes else ""

    def _reloading_services(self, version: Version) -> list[str]:
        """Return the services that take their rules from `version`: those that run, and alarms if it has a rule."""
        has_alarms = any(map(self._parse_tables(version[self.path]).get, ALARM_TABLES))
        return [
            name for name in self.services if name in self._supervisor.services or (name == "alarms" and has_alarms)
        ]

    def _parse_tables(self, content: bytes | None) -> Mapping[str, Any]:
        try:
            return tomllib.loads(decode_edited_file(self.path, content or b""))
        except (ValueError, RecursionError, EdgewaterError):
            return {}  # The check reports the error, with its line.


def _list_receiver_files(tables: Mapping[str, Any]) -> list[str]:
    """Return the file of each `python = "file.py:function"` in the `[to.NAME]` tables, which are not checked yet."""
    receivers = tables.get("to")
    targets = [
        receiver.get("python")
        for receiver in (receivers.values() if isinstance(receivers, dict) else ())
        if isinstance(receiver, dict)
    ]
    targets = [target[0] if isinstance(target, list) and target else target for target in targets]
    return [target.rpartition(":")[0] for target in targets if isinstance(target, str) and "\0" not in target]


def _list_changes(table: str, before: object, after: object) -> list[str]:
    """Name what differs between two versions of a table. Values are left out because they may be passwords."""
    before, after = before or {}, after or {}
    if isinstance(before, dict) and isinstance(after, dict):
        return [f"[{table}] {key}" for key in sorted({*before, *after}) if before.get(key) != after.get(key)]
    return [f"[[{table}]]"] if before != after else []
