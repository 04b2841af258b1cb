"""The time by which `retention.ms` deletes segments. It follows the lake's rule for jumps of the clock.

The log knows no lake, so it keeps its own history in a file. Deleting that file confirms the clock.
"""

import logging
from pathlib import Path

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.clock import Clock, format_utc_minute
from edgewater.system.files.atomic_files import Sync, open_replacement
from lake.transaction_log.clock_jumps import ClockHistory, Uptime

_LOG = logging.getLogger(__name__)
_SAVE_INTERVAL_US = 3_600_000_000


class RetentionClock:
    def __init__(self, directory: Path, clock: Clock) -> None:
        self._path = directory / "clock.json"
        self._clock = clock
        self._uptime = Uptime(clock)

    def read_trusted_ms(self) -> int:
        """Return the time without the jumps that are in doubt. Raise OSError if the history cannot be read."""
        stored = self._load()
        now_us = self._clock.time_us()
        history = stored.observe(now_us, is_witnessed=self._uptime.has_witnessed(stored.latest_us, now_us))

        if abs(now_us - stored.latest_us) > _SAVE_INTERVAL_US:
            self._save(history)
            if history.trusted_us < now_us:
                _LOG.warning(
                    "the clock jumped, or the log was stopped, so retention.ms goes by %s; if the clock is right, "
                    "delete %s or wait a week",
                    format_utc_minute(history.trusted_us / 1e6),
                    self._path,
                )
        return history.trusted_us // 1000

    def _load(self) -> ClockHistory:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=prepare_type(ClockHistory))
        except FileNotFoundError:
            return ClockHistory()
        except DECODE_ERRORS as error:
            _LOG.warning("%s is damaged and is written again: %s", self._path, error)
            return ClockHistory()

    def _save(self, history: ClockHistory) -> None:
        try:
            with open_replacement(self._path, Sync.FILE_AND_FOLDER) as file:
                file.write(msgspec.json.encode(history))
        except OSError as error:  # On a full disk, it is retention that makes room.
            _LOG.warning("%s cannot be written: %s", self._path, error)
