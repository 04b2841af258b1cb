"""Validate the settings file of a stack.

`up` checks a saved file with `python -m edgewater_server.stack.settings_check FILE`. The check runs in its own process
because it imports the Python files of the user's alarm receivers.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

from edgewater.cli.error_messages import make_printable
from edgewater.errors import EdgewaterError, StopError
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints
from edgewater.settings.display import load_timezone
from edgewater.settings.loading import load_settings
from edgewater.settings.sections import import_settings_class
from edgewater_server.console.proxy import parse_proxy_config
from edgewater_server.gateway.call_rules import read_call_rules
from lake.maintenance.retention_policy import parse_retention
from lake.stores.object_store_url import is_url

from .configuration import StackConfig

__all__ = ["check_bucket", "check_file", "load_sections"]

_SECTIONS = ("mqtt", "log", "bridge", "worker", "agent", "console")


def load_sections(file: Path | None) -> dict[str, Any]:
    """Return the settings of the services that every stack has, by section. Raise SettingsError if one is invalid."""
    settings = {section: load_settings(import_settings_class(section), section, file=file) for section in _SECTIONS}
    parse_retention(settings["worker"].retention)
    parse_proxy_config(settings["console"])
    load_timezone(file)
    return settings


def check_bucket(lake: str) -> None:
    """Raise StopError if `lake` is in an object store that cannot be used. Its services would only keep restarting."""
    if is_url(lake):
        command = [sys.executable, "-P", "-m", "edgewater_server.doctor.lake_connection", lake]
        checked = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False)
        if problem := checked.stdout.strip():
            raise StopError(problem)
        if checked.returncode:
            raise StopError(f"the check of the lake {lake} ended with status {checked.returncode}; see its error above")


def check_file(file: Path) -> None:
    """Raise an EdgewaterError for the first error that `up` or one of its services would find in `file`."""
    configuration = StackConfig(file)
    configuration.check()
    load_sections(file)
    for section in ("bridge", "agent", "mapping", "gateway", "controller"):
        load_settings(import_settings_class(section), section, file=file)
        if urls := configuration.get_value(section, "mqtt"):
            parse_mqtt_endpoints(urls, f"[{section}] mqtt")
    read_call_rules(file)
    if configuration.has_mappings:
        from stream_jobs.mappings.config import load_mappings

        load_mappings(file)
    if configuration.has_alarm_settings:
        from edgewater_server.alarms.config import AlarmConfig

        AlarmConfig(file)


if __name__ == "__main__":
    try:
        check_file(Path(sys.argv[1]))
    except EdgewaterError as error:
        sys.exit(f"edgewater: {make_printable(str(error))}")
