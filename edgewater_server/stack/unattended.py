"""`edgewater up --unattended`: choose between the saved settings and their last good version, and run `up` with them.

Settings that have changed since they last worked are checked like a save, and then have to start. If they fail at
either, the last good version stands in as a whole. `programs.py` does the same for function and job files.

Guarantees: a broken or empty settings file is never replaced by defaults. Without a last good version, it is an error.
"""

import contextlib
import os
import shutil
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from edgewater.errors import EdgewaterError, StopError
from edgewater.settings.project import (
    DATA_DIRECTORY,
    FOLDER_VARIABLE,
    SETTINGS_FILE,
    explain_unused,
    find_settings_file,
    has_project_table,
    read_project_files,
)
from edgewater.settings.toml_file import TomlFile
from edgewater.status.service_environment import LOG_FORMAT_VARIABLE
from edgewater.system.shared_files.last_good_files import reading_copies
from edgewater_server.stack_files.data_directory import DirectoryLock
from stream_jobs.jobs.file_detection import detect_file_kinds

from .boot_plan import BootPlan, StandIn
from .kept_versions import SETTINGS, STAND_IN_FOLDER, KeptVersions
from .last_run import LastRun
from .settings_file import build_check_command, read_settings
from .up import UpCommand
from .up_options import UpOptions, apply_project
from .version_check import VersionCheck
from .watched_files import SLOW_LOAD_S, Program, Version, parse_tables, read_program, write_copies

_DATA_LOCATIONS = (("worker", "lake"), ("log", "dir"), ("kafka_client", "bootstrap_servers"))


def run_unattended(options: UpOptions) -> int:
    """Run `up` with the options of its command line, and return the exit status."""
    kept = KeptVersions(options.directory)
    plan = BootPlan(is_unattended=True, tolerates_failures=LastRun(options.directory).has_worked)
    path = options.config or _find_project_settings(options.directory, kept)
    if path is None or (options.config and not os.path.exists(path)):
        return UpCommand(apply_project(options), plan=plan).run()
    return _SettingsChoice(options, path, kept.get(Program(SETTINGS, path)), plan).run()


def _find_project_settings(directory: Path, kept: KeptVersions) -> Path | None:
    """Return the project's settings file, even if it is too broken to be recognized as one."""
    usable = find_settings_file(None, directory)
    folder = os.environ.get(FOLDER_VARIABLE)
    if folder == "" or os.path.realpath(directory) != os.path.realpath(DATA_DIRECTORY):
        return usable

    for path in (SETTINGS_FILE, Path(folder or "") / SETTINGS_FILE):
        good = kept.get(Program(SETTINGS, path))
        was_project = good is not None and "project" in parse_tables(path, good.files[path])
        if path == usable or was_project:
            return path
        if usable is None and os.path.exists(path) and (has_project_table(path) or not _read_tables(path)):
            return path
    return None


def _read_tables(path: Path) -> Mapping[str, Any]:
    try:
        return TomlFile.read(path).tables
    except EdgewaterError:
        return {}


class _SettingsChoice:
    def __init__(self, options: UpOptions, path: Path, good: Version | None, plan: BootPlan) -> None:
        self._is_named = options.config is not None
        self._options = replace(options, config=path)
        self._path = path
        self._good = good if plan.tolerates_failures else None
        self._good_tables = {} if good is None else parse_tables(path, good.files[path])
        self._may_be_empty = good is not None and not self._good_tables
        self._plan = replace(plan, check_settings=self._check_usable)
        self._folder = options.directory.absolute() / STAND_IN_FOLDER
        self._log_format = os.environ.get(LOG_FORMAT_VARIABLE)

    def run(self) -> int:
        if self._good is None:
            self._check_usable()
            return self._create_command(has_new_settings=True).run()

        try:
            self._check_usable()
            saved = read_settings(self._path)
        except EdgewaterError as error:
            return self._run_stand_in(StandIn(self._good, str(error)))
        if saved == self._good:
            return self._create_command().run()
        return self._run_changed(saved, self._good)

    def _check_usable(self) -> None:
        """Raise StopError if the saved file would give default settings, or may not be used as a project's."""
        try:
            is_empty = not TomlFile.read(self._path).tables
        except EdgewaterError as error:
            raise StopError(str(error)) from None
        if is_empty and not self._may_be_empty:
            raise StopError(f"{self._path} has no settings; restore it, or write the line [project] for the defaults")
        if not self._is_named and (reason := explain_unused(self._path)):
            raise StopError(reason)

    def _run_changed(self, saved: Version, good: Version) -> int:
        with self._lock() as lock:
            ports = lock.load_ports()
            reason = self._find_load_error(saved, good)
        if reason:
            return self._run_stand_in(StandIn(good, reason))

        command = None
        try:
            command = self._create_command(has_new_settings=True)
            return command.run()
        except EdgewaterError as error:
            if (command is not None and command.has_started) or self._moves_data(saved):
                raise
            reason = " ".join(str(error).split())

        if ports:
            with self._lock() as lock:
                lock.save_ports(ports)  # The failed start may have recorded others than those that the devices use.
        return self._run_stand_in(StandIn(good, reason, has_failed_start=True))

    def _find_load_error(self, saved: Version, good: Version) -> str:
        """Return why a running `up` would reject the saved settings, or an empty string."""
        try:
            saved = replace(saved, added=self._read_added_programs())
        except EdgewaterError as error:
            return str(error)

        command = build_check_command(self._path, self._options.checked_host)
        check = VersionCheck(command, saved, good, self._folder.with_name(".check-start"), time.monotonic())
        try:
            while (reason := check.poll_error(time.monotonic(), SLOW_LOAD_S)) is None:
                time.sleep(0.05)
        finally:
            check.cancel()
        return reason

    def _read_added_programs(self) -> dict[Program, Version]:
        if not apply_project(self._options).follows_project:
            return {}
        with self._standing_in():
            listed = {entry.path for entry in read_project_files(self._path)}

        added: dict[Program, Version] = {}
        for entry in read_project_files(self._path):
            if entry.path not in listed:
                kinds = detect_file_kinds(entry.path) if entry.key == "files" else {entry.key.removesuffix("s")}
                if self._options.is_further_host:
                    kinds = set(kinds) - {"function"}
                added |= {Program(kind, entry.path): read_program(entry.path) for kind in kinds}
        return added

    def _moves_data(self, saved: Version) -> bool:
        """Return True if `saved` names another lake or log. Rows must then not go on arriving in the old one."""
        tables = parse_tables(self._path, saved.files[self._path])
        return any(
            tables.get(section, {}).get(name) != self._good_tables.get(section, {}).get(name)
            for section, name in _DATA_LOCATIONS
        )

    def _run_stand_in(self, stand_in: StandIn) -> int:
        DirectoryLock(self._options.directory).close()  # An `up` that is already running may be reading the copy.
        with self._standing_in():
            return self._create_command(stand_in=stand_in).run()

    @contextlib.contextmanager
    def _standing_in(self) -> Iterator[None]:
        """Make this process read the last good settings."""
        assert self._good is not None, "nothing else can stand in"
        try:
            write_copies(self._folder, self._good.list_copies())
            with reading_copies(self._folder):
                yield
        finally:
            shutil.rmtree(self._folder, ignore_errors=True)

    def _lock(self) -> contextlib.closing[DirectoryLock]:
        return contextlib.closing(DirectoryLock(self._options.directory))

    def _create_command(self, *, has_new_settings: bool = False, stand_in: StandIn | None = None) -> UpCommand:
        if self._log_format is not None:
            os.environ[LOG_FORMAT_VARIABLE] = self._log_format  # A failed attempt has hidden it from its services.
        plan = replace(self._plan, has_new_settings=has_new_settings, stand_in=stand_in)
        return UpCommand(apply_project(self._options), plan=plan)
