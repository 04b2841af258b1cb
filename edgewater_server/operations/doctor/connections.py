"""Check the external services that the settings name, so that a mistake shows before anything is started.

Each check returns nothing if the settings name no such service. No default address is probed.
"""

from collections.abc import Callable, Mapping
from pathlib import Path

from edgewater.errors import EdgewaterError
from edgewater.settings.toml_file import TomlFile
from edgewater.text.doctor_findings import Finding
from edgewater_server.stack.kafka_connection import check_kafka
from edgewater_server.stack.lake_connection import check_lake

from .mqtt_connection import check_mqtt

FAILED = "FAIL"
_CHECKS: Mapping[str, Callable[[Path | None], list[Finding]]] = {
    "mqtt": check_mqtt,
    "kafka": check_kafka,
    "lake": check_lake,
}


def check_connections(file: Path | None) -> list[Finding]:
    """Return the findings of all checks for the settings in `file` and the environment.

    Raise SettingsError if the file cannot be read.
    """
    if file is not None:
        TomlFile.read(file)
    findings: list[Finding] = []
    for name, check in _CHECKS.items():
        try:
            findings += check(file)
        except EdgewaterError as error:
            findings.append(Finding(name, FAILED, str(error)))
    return findings
