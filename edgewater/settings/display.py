"""The settings of the section `[display]`, which the console and the alarm service share."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import RejectError, SettingsError
from edgewater.system.time_zones import check_timezone

from .loading import load_settings, setting
from .project import read_project_timezone
from .toml_file import TomlFile


@dataclass(frozen=True, kw_only=True)
class DisplaySettings:
    """How times are shown to people. It changes no stored time, job or rollup."""

    timezone: str = setting(
        "",
        help="time zone of the console, and of alarm messages unless [alarm] has one; default: [project] timezone",
    )


def load_timezone(file: Path | None) -> str | None:
    """Return the zone that `[display] timezone` names, or else the project's. Raise SettingsError if it is unknown."""
    name = load_settings(DisplaySettings, "display", file=file).timezone
    if not name:
        return read_project_timezone(file)

    try:
        return check_timezone(name)
    except RejectError as error:
        location = "" if file is None else f"{TomlFile.read(file).location('display', 'timezone')} "
        raise SettingsError(f"{location}[display] timezone: {error}") from None
