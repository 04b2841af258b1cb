"""Follow the settings file of the alarm service, keeping its last valid rules."""

import logging
from pathlib import Path

from edgewater.errors import SettingsError
from edgewater.system.clock import Clock
from edgewater.system.files.file_versions import file_version
from edgewater.system.shared_files.last_good_files import locate
from edgewater.text.plurals import count_of

from .config import AlarmConfig

_log = logging.getLogger("edgewater.alarms")

_EMPTY_GRACE_S = 1.0


class RulesFile:
    """The rules in `file`. Raise SettingsError if they are invalid at the start. Later, `error` says so."""

    def __init__(self, file: Path, clock: Clock, directory: Path | None = None) -> None:
        self.file = file
        self._clock = clock
        self._directory = directory
        self._version = file_version(locate(file))
        self._empty_version: object = None
        self._empty_until_s = 0.0
        self.rules = AlarmConfig(file, directory=directory)
        self.error = ""

    def reload(self) -> bool:
        """Reload the file if it has changed. Return True if new rules were loaded."""
        version = file_version(locate(self.file))
        if version == self._version:
            return False

        if version != self._empty_version and _is_empty(locate(self.file)):
            # An editor may be writing the file. Zero rules would end every alarm, so look again in a moment.
            self._empty_version = version
            self._empty_until_s = self._clock.monotonic_s() + _EMPTY_GRACE_S
        if version == self._empty_version and self._clock.monotonic_s() < self._empty_until_s:
            return False

        self._version = version
        try:
            self.rules = AlarmConfig(self.file, self.rules.mappings, self._directory)
            self.error = ""
        except (SettingsError, OSError) as error:
            previous_error = self.error
            self.error = f"the alarms file is invalid; the previous rules stay active: {error}"
            if previous_error != self.error:
                _log.error("%s", self.error)
            return False
        _log.info("%s was changed: %s", self.file, count_of(len(self.rules.alarms), "alarm"))
        return True


def _is_empty(file: Path) -> bool:
    try:
        return not file.stat().st_size
    except OSError:
        return False  # Loading the file reports the error.
