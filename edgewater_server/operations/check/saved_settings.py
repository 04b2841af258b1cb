"""Decide whether a running `up` may load the settings file that has just been saved.

`up` runs `python -m edgewater_server.operations.check.saved_settings FILE HOST`. The check has its own process
because it imports the Python files of the user's alarm receivers.
"""

import sys
from pathlib import Path

from edgewater.errors import EdgewaterError, SettingsError
from edgewater.system.error_messages import make_printable

from .settings import check_settings


def check_file(file: Path, host: str = "") -> None:
    """Raise an EdgewaterError for the first error in `file`. `host` is the `--host` of `up`."""
    checked = check_settings(file, host)
    if checked.findings.errors:
        raise SettingsError(checked.findings.errors[0])

    if checked.has_alarm_settings:
        from edgewater_server.alarms.definition.config import AlarmConfig

        # An address that cannot work does not reject the file, because the other addresses must still get alarms.
        AlarmConfig(file)


if __name__ == "__main__":
    try:
        check_file(Path(sys.argv[1]), sys.argv[2])
    except EdgewaterError as error:
        sys.exit(f"edgewater: {make_printable(str(error))}")
