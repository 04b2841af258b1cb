"""The command-line options of `edgewater up`."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from edgewater_server.status.data_directory import DIRECTORY_DEFAULT

from .file_detection import detect_file_kinds, parse_source

__all__ = ["UpOptions", "classify_files", "name_job_workers"]


@dataclass(frozen=True, kw_only=True)
class UpOptions:
    """The parsed options. A port of None means the port of the last run, or else the default port if it is free."""

    directory: Path = DIRECTORY_DEFAULT
    files: tuple[Path, ...] = ()
    """Files that are classified as functions or jobs by their content."""
    functions: tuple[Path, ...] = ()
    jobs: tuple[Path, ...] = ()
    config: Path | None = None
    device: str = ""
    agents: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """In place of `device`, several devices that each run the functions, with further options for their agents."""
    host: str = ""
    mqtt_port: int | None = None
    http_port: int | None = None


def classify_files(options: UpOptions) -> UpOptions:
    """Sort `files` into `functions` and `jobs`. Raise StopError if a file is missing or has nothing to run."""
    files_by_kind = {"function": list(options.functions), "job": list(options.jobs)}
    for kind, files in files_by_kind.items():
        for file in files:
            parse_source(file, kind)
    for file in options.files:
        for kind in detect_file_kinds(file):
            if file not in files_by_kind[kind]:
                files_by_kind[kind].append(file)
    return replace(options, files=(), functions=tuple(files_by_kind["function"]), jobs=tuple(files_by_kind["job"]))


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
