"""The settings file as `edgewater up` watches it: which of its changes apply at once, and which need a restart."""

import contextlib
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from edgewater.errors import StopError
from edgewater.scripts.includes import read_local_modules
from edgewater.status.ingest import MappingStatus
from edgewater.system.shared_files.last_good_files import reading_copies, version_of
from edgewater_server.serving.supervisor import Supervisor
from edgewater_server.stack_files.configuration import ALARM_SETTINGS, ALARM_TABLES, list_receiver_files

from .kept_versions import SETTINGS
from .programs import Programs
from .watched_files import Version, WatchedFile, list_schemas, parse_tables, read_file, write_copies

_RELOADED_TABLES = {"alarms": ALARM_SETTINGS, "gateway": ("calls",), "mapping": ("mappings",)}
"""The tables of a settings file that a running service reloads, by service."""
_ZONE_SETTING = "[project] timezone"
_STARTING_TABLES = {"alarms": ALARM_TABLES, "mapping": ("mappings",)}
"""The tables whose first entry starts a service, by service."""


class SettingsFile(WatchedFile):
    """The settings file, together with its mappings' schemas, its receivers' Python files and the modules of those.

    The alarms service, the gateway and the mapping service reload their rules. All other settings stay as they were
    when `up` started: the services must agree on them, and a check cannot tell whether they work.

    `start_service` is called with "alarms" or "mapping" when the file gets its first rule or mapping. `programs` is
    given if they follow the list in `[project]`. `host` is the `--host` of `up`. `check_usable` may raise StopError
    to refuse the saved file.
    """

    kind = SETTINGS

    def __init__(
        self,
        path: Path,
        supervisor: Supervisor,
        start_service: Callable[[str], None],
        programs: Programs | None = None,
        host: str = "",
        check_usable: Callable[[], None] | None = None,
    ) -> None:
        super().__init__(path, supervisor, tuple(_RELOADED_TABLES))
        self._start_service = start_service
        self._programs = programs
        self._host = host
        self._check_usable = check_usable
        self._first_tables: dict[str, Any] = {}
        self._saved_tables: Mapping[str, Any] | None = None
        """The tables as they were last read, or None if the file was missing or `check_usable` refused it."""
        self._stored = Version({})
        self.tables: Mapping[str, Any] = {}
        """The tables of the version that the services have been given."""

    def read(self) -> Version:
        self._saved_tables = None
        with reading_copies(None):
            if self._check_usable is not None:
                self._check_usable()
            version = self.add_programs(read_settings(self.path))
        self._saved_tables = self._get_tables(version)
        return version

    def add_programs(self, version: Version) -> Version:
        """Return `version`, which must be the one that this process reads, with the programs that it lists."""
        listed = Version({}) if self._programs is None else self._programs.read_list()
        return replace(listed, files=version.files, modules=version.modules, error=listed.error or version.error)

    @property
    def may_change_retention(self) -> bool:
        """Whether the saved [worker], which has the retention, is unreadable or differs from the one in effect."""
        if self._saved_tables is None:
            return True
        return bool(self._saved_tables.get("worker", {}) != self._first_tables.get("worker", {}))

    def is_trial_harmless(self, version: Version, good: Version) -> bool:
        # Another list of function files restarts the agent, and thereby calls all its functions.
        return all(program.kind != "function" for program in {*version.programs} ^ {*good.programs})

    def has_loaded(self, version: Version) -> bool:  # noqa: ARG002 - a start fails if new settings do not load
        return True

    def select_applied(self, version: Version) -> Version:
        import tomli_w  # `up` must first be able to say which packages are missing.

        saved = self._get_tables(version)
        reloaded = {"project"}.union(*_RELOADED_TABLES.values())
        applied = {
            name: table for name, table in self._first_tables.items() if name not in reloaded and table is not None
        }
        applied |= {name: table for name, table in saved.items() if name in reloaded}

        if "project" in saved:
            applied["project"] = {key: value for key, value in saved["project"].items() if key != "timezone"}
        if zone := self._first_tables.get("project", {}).get("timezone"):
            applied.setdefault("project", {})["timezone"] = zone

        if applied == saved:
            return version
        return replace(version, files={**version.files, self.path: tomli_w.dumps(applied).encode()})

    def store_first(self, version: Version) -> None:
        self._stored = version
        self.tables = self._get_tables(version)
        self._first_tables = dict(self.tables)
        write_copies(self._supervisor.copies_dir, version.list_copies())

    def store(self, version: Version) -> None:
        self._stored = version
        self.tables = self._get_tables(version)
        if "mapping" not in self._supervisor.services:
            # The service reads its section when it starts.
            self._first_tables["mapping"] = self._get_tables(version).get("mapping")
        for service in self._reloading_services(version):
            write_copies(self._supervisor.copies_dir / service, version.list_copies())

    def check_command(self) -> Sequence[str]:
        return build_check_command(self.path, self._host)

    def reload(self) -> None:
        """Start and stop services. Those that run notice by themselves that their copy has changed."""
        services = self._supervisor.services
        if "mapping" in services and services["mapping"].failure and not self._get_tables(self._stored).get("mappings"):
            self._supervisor.remove("mapping")  # The next first mapping may come with a corrected [mapping].
        for name in self._reloading_services(self._stored):
            if name not in services:
                self._start_service(name)
        started = [] if self._programs is None else self._programs.apply(self._stored)
        self.services = (*_RELOADED_TABLES, *started)

    def load_error(self) -> str:
        mapping = self._get_mapping_status()
        if mapping is not None and mapping.rejected_version == self._get_digest(self._stored):
            return mapping.config_error
        return "" if self._programs is None else self._programs.load_error()

    def is_loaded(self, version: Version) -> bool | None:
        mapping = self._get_mapping_status()
        if mapping is not None and mapping.config_version != self._get_digest(version):
            return False
        if self._programs is not None and self._programs.is_loading():
            return False
        return None  # The other services do not report their version.

    def restart_warning(self, version: Version) -> str:
        tables = self._get_tables(version)
        reloaded = {name for service in self._reloading_services(version) for name in _RELOADED_TABLES[service]}
        changes = [
            change
            for name in sorted({*tables, *self._first_tables} - reloaded - {"project"})
            for change in _list_changes(name, self._first_tables.get(name), tables.get(name))
        ]
        project_changes = _list_changes("project", self._first_tables.get("project"), tables.get("project"))
        if _ZONE_SETTING in project_changes:
            project_changes.remove(_ZONE_SETTING)
            changes.append(_ZONE_SETTING)

        warnings = [f"restart `edgewater up` to apply the changes to {', '.join(changes)}"] if changes else []
        if self._programs is None and project_changes:
            warnings.append("[project] is not used, because the command line of `edgewater up` names the files")
        return "; ".join(warnings)

    def _reloading_services(self, version: Version) -> list[str]:
        """Return the services that take their rules from `version`: those that run, and those that it starts."""
        tables = self._get_tables(version)
        return [
            name
            for name in _RELOADED_TABLES
            if name in self._supervisor.services or any(map(tables.get, _STARTING_TABLES.get(name, ())))
        ]

    def _get_mapping_status(self) -> MappingStatus | None:
        return self._supervisor.status("mapping", MappingStatus) if "mapping" in self._supervisor.services else None

    def _get_digest(self, version: Version) -> str:
        return version_of(version.files[self.path] or b"").hex()

    def _get_tables(self, version: Version) -> Mapping[str, Any]:
        return parse_tables(self.path, version.files[self.path])


def read_settings(path: Path) -> Version:
    """Return the saved settings with the files that they name. Raise StopError if the settings cannot be read."""
    content = read_file(path)
    tables = parse_tables(path, content)
    files: dict[Path, bytes | None] = {}
    modules = {}
    for name in list_receiver_files(tables):
        files[receiver := path.parent / name] = None
        with contextlib.suppress(StopError):  # The check reports it, with the line that names the file.
            files[receiver] = source = read_file(receiver)
            modules[receiver] = read_local_modules(receiver, source)

    error = ""
    for schema in list_schemas(path, tables):
        try:
            files[schema] = read_file(schema)
        except StopError as reason:
            files[schema] = None
            error = str(reason)  # The check would find an earlier copy, and pass.

    # The settings come last, because the services reload when their copy changes.
    files[path] = content
    return Version(files, modules, error=error)


def build_check_command(path: Path, host: str) -> Sequence[str]:
    return (sys.executable, "-P", "-m", "edgewater_server.operations.check.saved_settings", str(path), host)


def _list_changes(table: str, before: object, after: object) -> list[str]:
    """Name what differs between two versions of a table. Values are left out because they may be passwords."""
    before, after = before or {}, after or {}
    if isinstance(before, dict) and isinstance(after, dict):
        return [f"[{table}] {key}" for key in sorted({*before, *after}) if before.get(key) != after.get(key)]
    return [f"[[{table}]]"] if before != after else []
