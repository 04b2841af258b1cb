"""What the command line of `edgewater up` says, with its files told apart."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from pathlib import Path

from edgewater_server.status.data_directory import DIRECTORY_DEFAULT

from .file_detection import kinds_of, parsed

__all__ = ["UpOptions", "sorted_files", "worker_names"]


@dataclass(frozen=True, kw_only=True)
class UpOptions:
    """What the command line says. A port of None: the one of the last start, else the usual one if it is free."""

    directory: Path = DIRECTORY_DEFAULT
    files: tuple[Path, ...] = ()
    """Functions and jobs, told apart by what is in them."""
    functions: tuple[Path, ...] = ()
    jobs: tuple[Path, ...] = ()
    config: Path | None = None
    device: str = ""
    host: str = ""
    mqtt_port: int | None = None
    http_port: int | None = None


def sorted_files(options: UpOptions) -> UpOptions:
    """`files` among the functions and the jobs; StopError when one is not there, or nothing that can be run."""
    found = {"function": list(options.functions), "job": list(options.jobs)}
    for kind, files in found.items():
        for file in files:
            parsed(file, kind)
    for file in options.files:
        for kind in kinds_of(file):
            if file not in found[kind]:
                found[kind].append(file)
    return replace(options, files=(), functions=tuple(found["function"]), jobs=tuple(found["job"]))


def worker_names(jobs: tuple[Path, ...]) -> list[str]:
    """A status file's name for the worker of each job file, different for each."""
    names: list[str] = []
    for file in jobs:
        base = name = f"worker-{re.sub(r'[^A-Za-z0-9_.-]+', '-', file.stem)}"
        number = 1
        while name in names:
            number += 1
            name = f"{base}-{number}"
        names.append(name)
    return names
