"""Load the settings that `up` itself needs, and give their errors a file and a line.

The check of a whole file builds on this, and is in `edgewater_server/operations/check/settings.py`.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from edgewater.errors import EdgewaterError, SettingsError, StopError
from edgewater.settings.display import load_timezone
from edgewater.settings.error_collection import skip_on_error
from edgewater.settings.loading import load_settings
from edgewater.settings.project import read_project_timezone
from edgewater.settings.sections import has_variable_location, import_settings_class
from edgewater.settings.toml_file import TomlFile
from edgewater_server.console.access.oidc_config import parse_oidc_config
from edgewater_server.console.access.proxy import parse_proxy_config
from edgewater_server.console.map_tiles import parse_map_tiles
from edgewater_server.stack_files.configuration import StackConfig
from lake.compaction.retention_policy import parse_retention

_SECTIONS = ("mqtt", "log", "bridge", "worker", "agent", "console")


@contextmanager
def errors_in_section(file: Path | None, section: str) -> Iterator[None]:
    """Give an error of the block the line of the setting that it names, or else that of `section`."""
    with skip_on_error():
        try:
            yield
        except EdgewaterError as error:
            raise SettingsError(add_location(str(error), file, section)) from None


def add_location(message: str, file: Path | None, section: str) -> str:
    """Return a message about `section` with its file and line, unless it has them or is about the environment."""
    if file is None or str(file) in message or has_variable_location(message):
        return message
    document = TomlFile.read(file)
    words = re.findall(r"\w+", message)
    # A section may be loaded as a part of another, such as [kafka_client].
    named_section = words[0] if message.startswith("[") and words else section
    table = document.tables.get(named_section)
    if not isinstance(table, dict):
        return message
    keys = [word for word in words if word in table and word != named_section]
    return f"{document.location(named_section, *keys[:1])}: {message}"


def load_sections(file: Path | None) -> dict[str, Any]:
    """Return the settings of the services that every stack has, by section. Raise SettingsError if one is invalid."""
    settings = {}
    for section in _SECTIONS:
        with errors_in_section(file, section):
            settings[section] = load_settings(import_settings_class(section), section, file=file)
            if section == "worker":
                parse_retention(settings[section].retention)
            elif section == "console":
                parse_proxy_config(settings[section])
                parse_map_tiles(settings[section])
                parse_oidc_config(settings[section])
    with errors_in_section(file, "project"):
        read_project_timezone(file)
    with errors_in_section(file, "display"):
        load_timezone(file)
    return settings


def check_external_log(configuration: StackConfig) -> None:
    """Raise StopError with the first problem, which the services would otherwise each meet at every restart."""
    from edgewater_server.stack.kafka_connection import check_log

    for finding in check_log(configuration):
        if finding.status == "FAIL":
            raise StopError("; ".join(filter(None, (finding.evidence, finding.fix))))


def check_bucket(url: str) -> bool:
    """Return whether `url` has a lake. Raise StopError if its store is unusable, since services would only restart."""
    command = [sys.executable, "-P", "-m", "edgewater_server.stack.lake_connection", url]
    checked = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False)
    if checked.returncode:
        raise StopError(f"the check of the lake {url} ended with status {checked.returncode}; see its error above")

    result = json.loads(checked.stdout)
    if "problem" in result:
        raise StopError(result["problem"])
    return bool(result["exists"])
