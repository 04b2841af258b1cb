"""Find the project of the current folder, and read its time zone and the list of its files.

    [project]
    files = ["boiler.py", "heat.py"]
    timezone = "Europe/Vienna"

    file = find_settings_file(arguments.config, arguments.dir)
    read_project_files(file)

A command without `--config` reads `./edgewater.toml` only if the file has this table, other users cannot change it, and
`--dir` names no other data folder. Parent folders are never searched, and nothing here imports a file of the project.
"""

from __future__ import annotations

import os
import re
import shlex
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import RejectError, SettingsError
from edgewater.system.files.file_writers import describe_other_writers
from edgewater.system.time_zones import check_timezone

from .sections import format_variable_location
from .toml_file import FILE_BYTES_MAX, TomlFile
from .toml_table import TomlTable

SETTINGS_FILE = Path("edgewater.toml")
DATA_DIRECTORY = Path("edgewater-data")
FOLDER_VARIABLE = "EDGEWATER_PROJECT"
"""Names the folder to look in if the current one has no project. If it is set but empty, no project is looked for."""
LAKE_VARIABLE = "EDGEWATER_WORKER__LAKE"
ZONE_VARIABLE = "EDGEWATER_PROJECT__TIMEZONE"
FILE_KEYS = ("files", "functions", "jobs")
_KEYS = (*FILE_KEYS, "timezone")
_TABLE_HEADER = re.compile(rb"^(?:\xef\xbb\xbf)?[ \t]*\[+[ \t]*project[ \t]*\]", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class ProjectFile:
    """One entry of a list in `[project]`."""

    path: Path
    """The path from the current folder."""
    key: str
    """The list that has the entry: "files", "functions" or "jobs"."""
    location: str
    """Where the entry is written, such as `edgewater.toml:3`."""


def find_settings_file(config: Path | None = None, directory: Path | str | None = None) -> Path | None:
    """Return the settings file of a command with these `--config` and `--dir` options, or None if it has none."""
    if config is not None:
        return config
    file = get_project_file()
    if file is None or explain_unused(file, directory):
        return None
    return file


def get_project_file() -> Path | None:
    """Return the `edgewater.toml` that commands consider, whether or not they may use it, or None if there is none."""
    folder = os.environ.get(FOLDER_VARIABLE)
    if folder == "":
        return None
    candidates = [SETTINGS_FILE] if folder is None else [SETTINGS_FILE, folder / SETTINGS_FILE]
    files = [file for file in candidates if os.path.isfile(file)]
    if len(files) > 1 and not has_project_table(files[0]):
        return files[1]
    return files[0] if files else None


def explain_unused(file: Path, directory: Path | str | None = None) -> str:
    """Return why a command without `--config` does not read `file`, and the remedy, or "" if it does read it."""
    option = f"--config {shlex.quote(str(file))}"
    if directory is not None and os.path.realpath(directory) != os.path.realpath(DATA_DIRECTORY):
        return f"{file} is not used, because {directory} is not the project's data folder; to apply it, give {option}"
    if not os.access(file, os.R_OK):
        return f"{file} is not used, because this user cannot read it; check its owner and permissions"
    if not has_project_table(file):
        return f"{file} is not used, because it has no [project] table; add the line [project] to it, or give {option}"
    if writers := describe_other_writers(file):
        return f"{file} is not used, because {writers}, or give {option}"
    return ""


def has_project_table(file: Path) -> bool:
    """Return True if `file` has `[project]`. A file with a syntax error may have it too, so that it is reported."""
    try:
        return "project" in TomlFile.read(file).tables
    except SettingsError:
        pass
    try:
        with file.open("rb") as stream:
            return _TABLE_HEADER.search(stream.read(FILE_BYTES_MAX)) is not None
    except OSError:
        return False


def read_project_files(file: Path | None) -> list[ProjectFile]:
    """Return the files that `[project]` names, which need not exist. Raise SettingsError if the table is invalid."""
    if file is None:
        return []
    document = TomlFile.read(file)
    table = TomlTable(document, document.tables.get("project", {}), _KEYS, "project")

    entries: dict[tuple[str, str], ProjectFile] = {}
    for key in FILE_KEYS:
        names = table.texts(key)
        key_location = table.location(key) if names else ""
        for name in names:
            if not name.isprintable():
                table.fail(f"{key} has {name!r}, which is not a file name; separate folders with /", key)
            entry = ProjectFile(file.parent / name, key, _locate_entry(document, key_location, name))
            entries.setdefault((key, os.path.normpath(name)), entry)
    return list(entries.values())


def read_project_timezone(file: Path | None) -> str | None:
    """Return the zone that `[project] timezone` names, if any. Raise SettingsError if it is unknown."""
    name = os.environ.get(ZONE_VARIABLE)
    table = None
    if name is None and file is not None:
        document = TomlFile.read(file)
        table = TomlTable(document, document.tables.get("project", {}), None, "project")
        name = table.text("timezone")

    try:
        return check_timezone(name) if name else None
    except RejectError as error:
        where = format_variable_location(ZONE_VARIABLE)
        if table is not None:
            where = f"{table.location('timezone')} [project] timezone"
        raise SettingsError(f"{where}: {error}") from None


def read_configured_lake(file: Path | None) -> str | None:
    """Return `[worker] lake` from the environment or else from `file`. Raise SettingsError if the file is invalid."""
    return os.environ.get(LAKE_VARIABLE) or read_lake_setting(file)


def read_lake_setting(file: Path | None) -> str | None:
    """Return `[worker] lake` of `file`, whatever the environment says. Raise SettingsError if the file is invalid."""
    if file is None or not os.path.exists(file):
        return None
    document = TomlFile.read(file)
    return TomlTable(document, document.tables.get("worker", {}), None, "worker").text("lake") or None


def _locate_entry(document: TomlFile, key_location: str, name: str) -> str:
    """Return `file:line` of `name` in the list that starts at `key_location` and may span several lines."""
    key_line = key_location.removeprefix(f"{document.path}:")
    if key_line.isdecimal():
        lines = document.text.splitlines()
        for number in range(int(key_line), len(lines) + 1):
            code = lines[number - 1].partition("#")[0]
            if f'"{name}"' in code or f"'{name}'" in code:
                return f"{document.path}:{number}"
    return key_location
