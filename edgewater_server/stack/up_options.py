"""The command-line options of `edgewater up`."""

import contextlib
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from edgewater.errors import StopError
from edgewater.settings.project import find_settings_file, read_project_files
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT
from stream_jobs.cluster.hosts import FIRST_HOST, read_host_name
from stream_jobs.jobs.file_detection import detect_file_kinds, parse_source

from .up_addresses import ALL_INTERFACES


@dataclass(frozen=True, kw_only=True)
class UpOptions:
    """The parsed options. A port of None means the port of the last run, or else the default port if it is free."""

    directory: Path = DIRECTORY_DEFAULT
    files: tuple[Path, ...] = ()
    """Files that are classified as functions or jobs by their content."""
    functions: tuple[Path, ...] = ()
    jobs: tuple[Path, ...] = ()
    config: Path | None = None
    follows_project: bool = False
    """Whether the three lists of files come from `[project]`, because the command line names no file."""
    device: str = ""
    agents: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """In place of `device`, several devices that each run the functions, with further options for their agents."""
    host: str = ""
    mqtt_port: int | None = None
    http_port: int | None = None
    new_lake: bool = False
    """Whether an empty lake may be created although the last run had one."""
    join: str = field(default="", repr=False)
    """The line with which this machine joins a cluster."""

    @property
    def is_further_host(self) -> bool:
        return bool(self.join) or read_host_name(self.directory) != FIRST_HOST

    @property
    def checked_host(self) -> str:
        """The `--host` with which saved settings are checked. A further host listens for other machines without it."""
        return self.host or (ALL_INTERFACES if self.is_further_host else "")


def apply_project(options: UpOptions) -> UpOptions:
    """Add what the command line leaves open: the project's settings file, and its files unless some are given."""
    config = find_settings_file(options.config, options.directory)
    has_files = bool(options.files or options.functions or options.jobs)
    return reread_project(replace(options, config=config, follows_project=config is not None and not has_files))


def is_default_project(options: UpOptions) -> bool:
    """Return True if `up` would have the same directory and settings without `--dir` and `--config`."""
    default = find_settings_file(None, options.directory)
    return default is not None and options.config is not None and default.resolve() == options.config.resolve()


def reread_project(options: UpOptions) -> UpOptions:
    """Return `options` with the files that `[project]` names now. Raise SettingsError if the table is invalid."""
    if not options.follows_project:
        return options
    paths: dict[str, list[Path]] = {"files": [], "functions": [], "jobs": []}
    for entry in read_project_files(options.config):
        paths[entry.key].append(entry.path)
    return replace(options, files=tuple(paths["files"]), functions=tuple(paths["functions"]), jobs=tuple(paths["jobs"]))


def classify_files(options: UpOptions) -> UpOptions:
    """Sort `files` into `functions` and `jobs`. Raise StopError if a file is missing or has nothing to run."""
    if options.follows_project:
        for entry in read_project_files(options.config):
            if not entry.path.exists():
                raise StopError(f"{entry.location}: {entry.path} does not exist; correct the name, or remove it")

    files_by_kind = {"function": list(options.functions), "job": list(options.jobs)}
    for kind, files in files_by_kind.items():
        for file in files:
            parse_source(file, kind)
    for file in options.files:
        for kind in detect_file_kinds(file):
            if file not in files_by_kind[kind]:
                files_by_kind[kind].append(file)
    return replace(options, files=(), functions=tuple(files_by_kind["function"]), jobs=tuple(files_by_kind["job"]))


def classify_broken_files(options: UpOptions, list_last_kinds: Callable[[Path], set[str]]) -> UpOptions:
    """Sort `files` into `functions` and `jobs`. A file that is broken or missing keeps its kind of the last run."""
    files_by_kind = {"function": list(options.functions), "job": list(options.jobs)}
    for file in options.files:
        try:
            kinds = detect_file_kinds(file)
        except StopError:  # Its check or its service reports the error.
            kinds = list_last_kinds(file) or {_guess_kind(file)}
        for kind in kinds:
            if file not in files_by_kind[kind]:
                files_by_kind[kind].append(file)
    return replace(options, files=(), functions=tuple(files_by_kind["function"]), jobs=tuple(files_by_kind["job"]))


def _guess_kind(file: Path) -> str:
    with contextlib.suppress(OSError):
        if file.suffix.lower() == ".sql" or b"Job(" in file.read_bytes():
            return "job"
    return "function"


def name_job_workers(jobs: tuple[Path, ...]) -> list[str]:
    """Return a unique service name for the worker of each job file."""
    names: list[str] = []
    for file in jobs:
        base = name = f"worker-{re.sub(r'[^A-Za-z0-9_.-]+', '-', file.stem)}"
        number = 1
        while name in names:
            number += 1
            name = f"{base}-{number}"
        names.append(name)
    return names
