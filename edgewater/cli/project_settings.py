"""Give a command that has `--config` the project's settings file, if its command line names no other."""

from __future__ import annotations

import argparse
import logging
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from edgewater.errors import SettingsError, redact_url
from edgewater.settings.project import (
    DATA_DIRECTORY,
    explain_unused,
    find_settings_file,
    get_project_file,
    has_project_table,
    read_configured_lake,
    read_lake_setting,
)

logger = logging.getLogger("edgewater.project")


def apply_project_settings(arguments: argparse.Namespace, words: Sequence[str], *, is_service: bool) -> None:
    """Set `arguments.config` to the project's file if the command may read it. Otherwise warn if that may surprise.

    `arguments.skips_file_retention` is set if only the environment connects the file with the lake of `--lake`.
    """
    file = get_project_file()
    if file is None or not has_project_table(file):
        return

    options = {word.partition("=")[0] for word in words}
    directory: Path | str | None = Path(arguments.dir) if "--dir" in options and arguments.dir else None
    # The project's retention must not reach another lake, just as it must not reach another data folder.
    if "--lake" in options and os.path.realpath(arguments.lake) != os.path.realpath(DATA_DIRECTORY / "lake"):
        lake = str(arguments.lake)
        directory = None if _is_project_lake(lake, file, read_configured_lake) else redact_url(lake)
        # A shell may have the variable only for queries, which is no reason to delete anything there.
        arguments.skips_file_retention = not _is_project_lake(lake, file, read_lake_setting)

    arguments.config = find_settings_file(None, directory)
    # To look at another data folder is nothing unusual, but a service would run for long without its settings.
    if arguments.config is None and (reason := explain_unused(file, directory if is_service else None)):
        logger.warning("%s", reason)


def _is_project_lake(location: str, file: Path, read_lake: Callable[[Path], str | None]) -> bool:
    try:
        configured = read_lake(file)
    except SettingsError:
        return False
    return configured is not None and os.path.realpath(configured) == os.path.realpath(location)


def require_settings_file(config: Path | None, content: str) -> Path:
    """Return `config`. Raise SettingsError if there is none, for a command that needs the file with `content`."""
    if config is not None:
        return config
    file = get_project_file()
    reason = "" if file is None else explain_unused(file)
    raise SettingsError(reason or f"--config is missing; name the file with {content}, or run this in a project")
