"""Validate the settings file of a stack.

`up` checks a saved file with `python -m edgewater_server.stack.settings_check FILE`. The check runs in its own process
because it imports the Python files of the user's alarm receivers.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from edgewater.cli.error_messages import make_printable
from edgewater.errors import EdgewaterError, SettingsError, StopError
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints
from edgewater.settings.display import load_timezone
from edgewater.settings.error_collection import skip_on_error
from edgewater.settings.loading import load_settings
from edgewater.settings.project import read_project_timezone
from edgewater.settings.sections import import_settings_class
from edgewater.settings.toml_file import TomlFile
from edgewater_server.console.access.proxy import parse_proxy_config
from edgewater_server.gateway.call_rules import read_call_rules
from edgewater_server.log_server.settings import check_settings as check_log_settings
from lake.maintenance.retention_policy import parse_retention

from .configuration import StackConfig

__all__ = ["add_location", "check_bucket", "check_file", "check_services", "errors_in_section", "load_sections"]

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
    if file is None or str(file) in message or message.startswith("environment variable"):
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
    with errors_in_section(file, "project"):
        read_project_timezone(file)
    with errors_in_section(file, "display"):
        load_timezone(file)
    return settings


def check_bucket(url: str) -> bool:
    """Return whether `url` has a lake. Raise StopError if its store is unusable, since services would only restart."""
    command = [sys.executable, "-P", "-m", "edgewater_server.doctor.lake_connection", url]
    checked = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False)
    if checked.returncode:
        raise StopError(f"the check of the lake {url} ended with status {checked.returncode}; see its error above")

    result = json.loads(checked.stdout)
    if "problem" in result:
        raise StopError(result["problem"])
    return bool(result["exists"])


def check_services(configuration: StackConfig) -> list[str]:
    """Check all but the mappings and alarms. Return warnings, and raise SettingsError for an invalid setting."""
    file = configuration.file
    warnings = []
    with errors_in_section(file, "kafka_client"):
        warnings = configuration.check()
    settings = load_sections(file)
    with errors_in_section(file, "log"):
        if "log" in settings and not configuration.external_log:
            check_log_settings(settings["log"])

    for section in ("bridge", "agent", "mapping", "gateway", "controller"):
        with errors_in_section(file, section):
            load_settings(import_settings_class(section), section, file=file)
            if urls := configuration.get_value(section, "mqtt"):
                parse_mqtt_endpoints(urls, f"[{section}] mqtt")
    with skip_on_error():
        read_call_rules(file)
    return warnings


def check_file(file: Path) -> None:
    """Raise an EdgewaterError for the first error that `up` or one of its services would find in `file`."""
    configuration = StackConfig(file)
    check_services(configuration)
    if configuration.has_mappings:
        from stream_jobs.mappings.definition.config import load_mappings

        load_mappings(file)
    if configuration.has_alarm_settings:
        from edgewater_server.alarms.definition.config import AlarmConfig

        AlarmConfig(file)


if __name__ == "__main__":
    try:
        check_file(Path(sys.argv[1]))
    except EdgewaterError as error:
        sys.exit(f"edgewater: {make_printable(str(error))}")
