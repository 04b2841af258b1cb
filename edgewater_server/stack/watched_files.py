"""The kinds of file that `edgewater up` watches: how each is read, checked and handed to the services that use it.

Services read the copies that are written here, never the user's files (see `last_good_files.py`).
"""

import codecs
import os
import time
import tomllib
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from edgewater.errors import EdgewaterError, StopError
from edgewater.limits import MIB
from edgewater.scripts.includes import LocalModules, read_local_modules
from edgewater.status.agent import AgentStatus, FunctionEntry
from edgewater.status.base import Status
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.system.processes.own_command import edgewater_command
from edgewater.system.shared_files.data_file_lists import has_data_file_list, read_data_file_list, remove_data_file_list
from edgewater.system.shared_files.last_good_files import SWITCHED_OFF, copy_path, modules_path, version_of
from edgewater.system.shared_files.module_copies import encode_copies
from edgewater.text.editor_encodings import decode_edited_file
from edgewater_server.serving.supervisor import Supervisor

FILE_BYTES_MAX = 4 * MIB
"""No loader accepts a larger file."""
SLOW_LOAD_S = 60.0
"""A file that takes longer to load is reported."""


class Program(NamedTuple):
    """A file of the user's that `up` runs. `kind` is "function" or "job"; a file with both is two programs."""

    kind: str
    path: Path

    @property
    def check_command(self) -> Sequence[str]:
        return edgewater_command(f"{self.kind}s", "check", self.path)


@dataclass(frozen=True, slots=True)
class Version:
    """A watched file as it was saved, with everything that is loaded with it."""

    files: Mapping[Path, bytes | None]
    """The content of the file and of the files that it names. None stands for a named file that is unreadable."""
    modules: Mapping[Path, LocalModules] = field(default_factory=dict)
    """The modules that each Python file among them imports."""
    programs: tuple[Program, ...] = ()
    """The programs that a settings file lists."""
    added: Mapping[Program, Version] = field(default_factory=dict, compare=False)
    """Those of `programs` that do not run yet. Once they run, each is watched by itself."""
    error: str = ""
    """Why the list of programs, or a schema file, is unusable."""
    declares_nothing: bool = False
    """Whether its check has shown that a function or job file loads, but has nothing to run."""

    @property
    def is_switched_off(self) -> bool:
        return self.declares_nothing or SWITCHED_OFF in self.files.values()

    @property
    def is_blank(self) -> bool:
        """Whether the files have no text, as after a power cut."""
        return not any(content and content.removeprefix(codecs.BOM_UTF8).strip() for content in self.files.values())

    @property
    def module_sources(self) -> dict[Path, bytes | None]:
        """The content of the imported modules, or None for each place where one is looked for in vain."""
        return {
            modules.folder / name: source
            for modules in self.modules.values()
            for name, source in modules.sources.items()
        }

    @property
    def paths(self) -> list[Path]:
        """The files whose change, creation or deletion makes another version."""
        return [*self.files, *self.module_sources, *(path for added in self.added.values() for path in added.paths)]

    def list_copies(self, checked_against: Version | None = None) -> dict[Path, bytes | None]:
        """Return the content for `write_copies`. For a check, give the running version that this one would replace."""
        copies: dict[Path, bytes | None] = {}
        for script, modules in self.modules.items():
            imports: list[str] = []
            if checked_against is not None:
                imports = _list_imports_to_check(modules, checked_against.modules.get(script))
            for path in (script, Path(os.path.realpath(script))):
                copies[modules_path(path)] = encode_copies(modules.sources, imports)
        # The files come last, because some services reload when the copy of the last one changes.
        return copies | dict(self.files)


def _list_imports_to_check(modules: LocalModules, running: LocalModules | None) -> list[str]:
    """Return the imports of local modules, also of deleted ones, unless they are all as in the running version."""
    if modules == running:
        return []
    local_names = modules.top_level_names | (set() if running is None else running.top_level_names)
    return [name for name in modules.required_imports if name.partition(".")[0] in local_names]


def write_copies(folder: Path, copies: Mapping[Path, bytes | None]) -> None:
    """Atomically replace the copy of each file in `folder`. Only the owner can read the copies."""
    for directory in (folder.parent, folder):
        directory.mkdir(mode=0o700, exist_ok=True)
    for path, content in copies.items():
        if content is None:
            continue
        # The agent refers to its files by their resolved paths.
        for copy in {copy_path(folder, path), copy_path(folder, Path(os.path.realpath(path)))}:
            temporary = copy.with_name(f".{copy.name}")
            with open_replacement(copy, Sync.NOTHING, mode=0o600, temporary=temporary) as file:
                file.write(content)


def read_file(path: Path) -> bytes:
    """Return the saved content of a user's file. Raise StopError if it cannot be read."""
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


def read_program(path: Path) -> Version:
    """Return the saved version of a function or job file. Raise StopError if the file cannot be read."""
    source = read_file(path)
    if path.suffix.lower() == ".sql":
        return Version({path: source})
    return Version({path: source}, {path: read_local_modules(path, source)})


def parse_tables(path: Path, content: bytes | None) -> Mapping[str, Any]:
    try:
        return tomllib.loads(decode_edited_file(path, content or b""))
    except ValueError, RecursionError, EdgewaterError:
        return {}  # The check reports the error, with its line.


def list_schemas(path: Path, tables: Mapping[str, Any]) -> list[Path]:
    """Return the schema files that the mappings of the settings at `path` name."""
    if "mappings" not in tables:
        return []
    from stream_jobs.ingest.mappings.definition.mapping_files import list_schema_files  # Few projects need it.

    return list_schema_files(tables, path.parent)


def list_functions(supervisor: Supervisor, agents: Sequence[str]) -> list[FunctionEntry]:
    """Return the functions that these agents report."""
    statuses = [supervisor.status(agent, AgentStatus) or AgentStatus() for agent in agents]
    return [function for status in statuses for function in status.functions]


class WatchedFile(ABC):
    """A user's file, and the services that load it."""

    kind: str
    reloads_unchanged = False
    """Whether saving the file reloads it even if its content is the same."""

    def __init__(self, path: Path, supervisor: Supervisor, services: Sequence[str]) -> None:
        self.path = path
        self.services = services
        self._supervisor = supervisor
        self.is_switched_off = False
        """Whether the stored version has nothing to run."""

    @property
    def program(self) -> Program:
        return Program(self.kind, self.path)

    def read(self) -> Version:
        """Return the version that is saved now. Raise StopError if the file cannot be read."""
        return read_program(self.path)

    def store(self, version: Version) -> None:
        """Make `version` the one that the services read from now on. Raise OSError if it cannot be written."""
        for service in self.services:
            write_copies(self._supervisor.copies_dir / service, version.list_copies())
        self.is_switched_off = version.is_switched_off

    def store_first(self, version: Version) -> None:
        """Store the version that the services start with."""
        self.store(version)

    def find_changed_data(self) -> dict[Path, FileVersion]:
        """Return the data files, such as models, that have changed since a service loaded them with this file."""
        return {}

    def list_data_files(self) -> list[Path] | None:
        """Return the data files that a service has loaded with the stored version, or None if none has told yet."""
        return None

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

    @abstractmethod
    def has_loaded(self, version: Version) -> bool:
        """Return True if the stored `version` has got far enough to be worth keeping for later starts."""

    def is_trial_harmless(self, version: Version, good: Version) -> bool:  # noqa: ARG002 - only for settings
        """Return True if trying `version` and going back to `good` may be repeated without another save."""
        return False

    def select_applied(self, version: Version) -> Version:
        """Return what is in effect of `version`, without the changes that wait for a restart and are untried."""
        return Version({self.path: SWITCHED_OFF}) if version.is_switched_off else version

    def get_notice(self) -> str:
        """Return a warning about the running version, or an empty string."""
        if not self.is_switched_off:
            return ""
        return (
            f"{self.path} declares no {self.kind} that can run, so it is switched off; if that is "
            "intended, remove the file from [project] or from the command line"
        )

    def restart_warning(self, version: Version) -> str:  # noqa: ARG002 - only settings can need a restart
        """Return a message that names the changes in `version` that need a restart of `up`, or an empty string."""
        return ""


class JobFile(WatchedFile):
    """A job file. Its worker is restarted for each new version."""

    kind = "job"
    reloads_unchanged = True  # Its model may come from a place that cannot be watched, such as a registry.

    def find_changed_data(self) -> dict[Path, FileVersion]:
        changed: dict[Path, FileVersion] = {}
        for service in self.services:
            for path, loaded in read_data_file_list(self._supervisor.copies_dir / service, self.path).items():
                if (current := file_version(path)) != loaded:
                    changed[path] = current
        return changed

    def list_data_files(self) -> list[Path] | None:
        folder = self._supervisor.copies_dir / self.services[0]
        return sorted(read_data_file_list(folder, self.path)) if has_data_file_list(folder, self.path) else None

    def get_notice(self) -> str:
        if self.is_switched_off:
            return super().get_notice()

        worker = self._supervisor.services.get(self.services[0])
        if worker is None or worker.process is None or time.monotonic() - worker.started_at_s < SLOW_LOAD_S:
            return ""
        if self._supervisor.is_ready(worker.name):
            return ""
        return (
            f"{self.path} is still loading after {SLOW_LOAD_S:g} s; the job starts when it has loaded, and the other "
            "services continue; check for slow code at the top level of the file"
        )

    def store(self, version: Version) -> None:
        super().store(self.select_applied(version))
        for service in self.services:
            # The worker is about to start, and then lists the files that it loads.
            remove_data_file_list(self._supervisor.copies_dir / service, self.path)

    def check_command(self) -> Sequence[str]:
        return self.program.check_command

    def has_loaded(self, version: Version) -> bool:  # noqa: ARG002 - the worker is restarted for each version
        status = self._supervisor.status(self.services[0], Status)
        return status is not None and status.ready is not False

    def reload(self) -> None:
        self._supervisor.restart(self.services[0])


class FunctionFile(WatchedFile):
    """A function file. The agent reloads it on a signal, while the functions of other files keep running."""

    kind = "function"

    def __init__(self, path: Path, supervisor: Supervisor, services: Sequence[str]) -> None:
        super().__init__(path, supervisor, services)
        self._earlier_errors: frozenset[tuple[str, str]] = frozenset()
        self._earlier_processes: set[tuple[str, int]] = set()
        self._targets: set[Path] = set()
        """Every file that the path has resolved to. The agent knows it by the one that it saw when it started."""

    def store(self, version: Version) -> None:
        version = self.select_applied(version)
        self._targets.add(Path(os.path.realpath(self.path)))
        paths = [self.path, *self._targets]
        modules = dict.fromkeys(paths, version.modules[self.path]) if version.modules else {}
        super().store(Version(dict.fromkeys(paths, version.files[self.path]), modules))

    def check_command(self) -> Sequence[str]:
        return self.program.check_command

    def has_loaded(self, version: Version) -> bool:
        expected = version_of(version.files[self.path] or b"").hex()
        return any(function["version"] == expected for function in self._get_functions())

    def reload(self) -> None:
        self._earlier_errors = self._get_load_errors()
        # A saved module leaves the function's version as it is, so only a new process shows that it has been loaded.
        self._earlier_processes = {
            (function["version"], pid) for function in self._get_functions() for pid in (function.get("pid", 0), 0)
        }
        for agent in self.services:
            self._supervisor.restart(agent, by_signal=True)

    def load_error(self) -> str:
        return "; ".join(sorted(error for _, error in self._get_load_errors() - self._earlier_errors))

    def is_loaded(self, version: Version) -> bool:
        functions = self._get_functions()
        expected = version_of(version.files[self.path] or b"").hex()
        is_settled = all(function["state"] not in ("new", "starting") for function in functions)
        processes = {(function["version"], function.get("pid", 0)) for function in functions}
        return is_settled and any(loaded == expected for loaded, _ in processes - self._earlier_processes)

    def _get_functions(self) -> list[FunctionEntry]:
        return list_functions(self._supervisor, self.services)

    def _get_load_errors(self) -> frozenset[tuple[str, str]]:
        """Return the name and error of each function that failed to load and may belong to this file."""
        return frozenset(
            (function["name"], function["last_error"])
            for function in self._get_functions()
            if function["last_error"] and not function["version"]
            # Until a file is loaded, the agent lists it under its path.
            if not os.path.isabs(function["name"]) or Path(function["name"]) in self._targets
        )
