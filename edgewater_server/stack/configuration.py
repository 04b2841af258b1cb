"""The settings file of a whole stack: what its parts follow, and what `edgewater up` cannot do as the file says.

`up` starts every part with the file, and gives it by options only what the file leaves open. What a stack on one
machine decides itself - its log, the names of its parts - may not be in the file: `check` refuses it with its line.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from edgewater.errors import SettingsError
from edgewater.settings.loading import load, names_read
from edgewater.settings.sections import SECTIONS, declaration
from edgewater.settings.toml_file import TomlFile

__all__ = ["ALARM_TABLES", "Configuration", "as_environment"]

ALARM_TABLES = ("alarms", "results", "home_assistant")
"""The tables that give the alarms process something to do."""
_PARTS = ("mqtt", "log", "bridge", "worker", "mapping", "agent")
_OWN_LOG = (
    "`edgewater up` runs a log of its own; leave this out, or run the parts by themselves with your Kafka "
    "(docs/scale.md)"
)
_REFUSED = {
    ("bridge", "bootstrap_servers"): _OWN_LOG,
    ("worker", "bootstrap_servers"): _OWN_LOG,
    ("mapping", "bootstrap_servers"): _OWN_LOG,
    ("worker", "job"): "`edgewater up` runs the default job here, too; leave this out, and name the file: "
    "edgewater up {value}",
}
_OWN_NAMES = ("name", "run_dir")
_USUAL_FILE = "edgewater.toml"


def as_environment(section: str, settings: Mapping[str, object]) -> dict[str, str]:
    """Return the environment variables that give `settings` to a child process.

    Use this for any value that can contain a password, because every user of the machine can read command lines.
    """
    values = {
        f"EDGEWATER_{section}__{alias}".upper(): str(settings[name])
        for alias, name in names_read(declaration(section)).items()
        if name in settings
    }
    # An inherited variable for the same setting under an older name would conflict, so it gets the same value.
    inherited = {variable: values[variable.upper()] for variable in os.environ if variable.upper() in values}
    return inherited | {f"EDGEWATER_{section}__{name}".upper(): str(value) for name, value in settings.items()}


class Configuration:
    """A settings file (TOML) that all parts are started with; what it says goes before what the stack prefers."""

    def __init__(self, file: Path | None = None) -> None:
        """SettingsError when there is no such file, or it is not TOML."""
        self.file = file
        self._document = None if file is None else TomlFile.read(file)
        self._tables: Mapping[str, Any] = {} if self._document is None else self._document.tables

    @property
    def mappings(self) -> bool:
        """Whether it maps topics of third-party devices."""
        return bool(self._tables.get("mappings"))

    @property
    def alarms(self) -> bool:
        """Whether it says what is an alarm, or what else goes out."""
        return any(self._tables.get(name) for name in ALARM_TABLES)

    @property
    def own_broker(self) -> bool:
        """Whether the mappings' section names a broker that people have already."""
        return self.says("mapping", "mqtt")

    @property
    def maps_from_elsewhere(self) -> bool:
        """Whether a mapping listens to a server that is not the stack's, and may be away."""
        return self.own_broker or any(
            "mqtt" in table or "bootstrap_servers" in table for table in self._tables.get("mappings", ())
        )

    @property
    def further_brokers(self) -> list[str]:
        """Brokers of a person's own that the bridge listens to beside the stack's."""
        return [url for url in [self.value("bridge", "mqtt")] if url]

    @property
    def sends_elsewhere(self) -> bool:
        """Whether the functions' rows go to a broker that the settings name."""
        return self.says("agent", "mqtt") or self.says("agent", "join")

    def check(self) -> list[str]:
        """What `up` does not follow since it does no harm, to be said; SettingsError for what it cannot follow."""
        for (section, name), why in _REFUSED.items():
            if self.says(section, name):
                raise SettingsError(f"{self._place(section, name)}: {why.format(value=self.value(section, name))}")
        if self._tables.get("mapping") and not self.mappings:
            raise SettingsError(
                f"{self._place('mapping')}: there is no [[mappings]] table, so nothing is mapped; write one "
                "(`edgewater mapping learn` proposes them), or leave [mapping] out"
            )
        return [
            f"{self._place(section, name)} is not followed: `edgewater up` decides this itself"
            for section in _PARTS
            for name in _OWN_NAMES
            if name in names_read(declaration(section)) and self.says(section, name)
        ] + [
            f"{self._place(section)}: `edgewater up` runs none; this section is for others"
            for section in ("mosquitto", "kafka")
            if section in self._tables
        ]

    def unused_files(self, directory: Path) -> list[str]:
        """Return a warning for each `edgewater.toml` in the current folder or in `directory` that is not in use."""
        files = {os.path.realpath(file): file for file in (directory / _USUAL_FILE, Path(_USUAL_FILE))}
        if self.file is not None:
            files.pop(os.path.realpath(self.file), None)
        return [
            f"{file} is not used; to apply it, start `edgewater up` with --config {shlex.quote(str(file))}"
            for file in files.values()
            if os.path.isfile(file)
        ]

    def _place(self, section: str, name: str = "") -> str:
        """Where the setting is, for people: `edgewater.toml:7 [bridge] name`."""
        written = self._written(section, name) if name else ""
        if written.startswith("EDGEWATER_"):
            return f"environment variable {written}"
        assert self._document is not None, "it is in the file"
        where = self._document.place(section, written) if name else self._document.place(section)
        return f"{where} [{section}]" + (f" {written}" if name else "")

    def _written(self, section: str, name: str) -> str:
        """How the setting is written, by whichever of its names: in the file, or as a variable; empty when nowhere."""
        table = self._tables.get(section)
        names = [name]
        if section in SECTIONS:
            names = [old for old, new in names_read(declaration(section)).items() if new == name] or names
        for written in names:
            if f"EDGEWATER_{section}__{written}".upper() in os.environ:
                return f"EDGEWATER_{section}__{written}".upper()
        return next((written for written in names if isinstance(table, dict) and written in table), "")

    def says(self, section: str, name: str) -> bool:
        """Whether the file, or the environment, sets this setting."""
        return bool(self._written(section, name))

    def value(self, section: str, name: str) -> str:
        """What the file or the environment has for this setting, as text; empty where they have nothing."""
        if not self.says(section, name):
            return ""
        return str(getattr(load(declaration(section), section, file=self.file), name))

    def options(self, section: str, preferred: Mapping[str, str | float | Path] | None = None) -> list[str]:
        """`--config FILE`, and an option for each preferred setting that nobody else sets."""
        found = [] if self.file is None else ["--config", str(self.file)]
        for name, value in (preferred or {}).items():
            if not self.says(section, name):
                found += [f"--{name.replace('_', '-')}", str(value)]
        return found
