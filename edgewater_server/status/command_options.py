"""Find the options that the commands in a warning need in order to reach the stack that the report is about."""

import os
from dataclasses import dataclass
from pathlib import Path

from edgewater.settings.project import DATA_DIRECTORY
from edgewater.status.services import UpStatus

from .observation import StackObservation


@dataclass(frozen=True, slots=True)
class CommandOptions:
    """Words for a command line.

    Attributes:
        directory: `--dir`, unless the default is right.
        files: `--config` and `--jobs`, unless the project of the current folder has these files.
        is_for_first_host: Whether the paths are those of a cluster's first host, and the reader is on another.
    """

    directory: tuple[str, ...]
    files: tuple[str, ...] = ()
    is_for_first_host: bool = False


def find_directory_options(observation: StackObservation) -> tuple[str, ...]:
    """Return the `--dir` of a command that runs where the reader does."""
    if os.path.abspath(observation.directory) == os.path.abspath(DATA_DIRECTORY):
        return ()
    return "--dir", observation.directory


def find_command_options(observation: StackObservation) -> CommandOptions:
    """Return the options of a command that runs the user's jobs and mappings, which only the first host may do."""
    directory = find_directory_options(observation)
    up = observation.select_alive(UpStatus).get("up")
    if up is None:
        return CommandOptions(directory)

    is_remote = observation.up_name != "up"
    if is_remote:
        directory = "--dir", up.directory

    def show(path: str) -> str:
        return path if is_remote else _shorten(path)

    files: list[str] = []
    if up.settings_file and (directory or not up.is_default_project):
        files += ["--config", show(up.settings_file)]
    if up.unlisted_job_files:
        files += ["--jobs", *map(show, up.unlisted_job_files)]
    return CommandOptions(directory, tuple(files), is_for_first_host=is_remote)


def _shorten(path: str) -> str:
    return os.path.relpath(path) if Path(path).is_relative_to(Path.cwd()) else path
