"""Keep the losses of data that a service has found, so that its next process reports them too.

A loss expires after LOSS_REPORT_S, but not during the first minutes of a process: nobody may have been told before the
machine was switched off.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from pathlib import Path

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.files.atomic_files import Sync, open_replacement

from .base import Loss
from .conditions import LOSS_REPORT_S

_log = logging.getLogger("edgewater.status.status_file")

_AFTER_START_S = 600.0


class LossRecord:
    """The losses in the file `path`, or only in memory if that is None. Times are Unix seconds."""

    def __init__(self, path: Path | None, started_at: float) -> None:
        self._path = path
        self._started_at = started_at
        self._saved = {} if path is None else _read_losses(path)
        self._is_failing = False

    def update(self, own_losses: Mapping[str, Loss], now_s: float) -> dict[str, Loss]:
        """Add the losses that this process has found, and return all that have not expired."""
        losses = {**self._saved, **own_losses}
        if now_s >= self._started_at + _AFTER_START_S:
            losses = {place: loss for place, loss in losses.items() if abs(now_s - loss["at"]) < LOSS_REPORT_S}

        if self._path is not None and losses != self._saved:
            self._save(self._path, losses)
        return losses

    def _save(self, path: Path, losses: dict[str, Loss]) -> None:
        try:
            with open_replacement(path, Sync.FILE_AND_FOLDER) as file:
                file.write(json.dumps(losses).encode())
        except OSError as error:
            if not self._is_failing:
                _log.warning("cannot record a loss of data in %s (will retry): %s", path, error.strerror)
            self._is_failing = True
        else:
            self._saved = losses
            self._is_failing = False


def _read_losses(path: Path) -> dict[str, Loss]:
    try:
        return msgspec.convert(json.loads(path.read_bytes()), prepare_type(dict[str, Loss]))
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, *DECODE_ERRORS) as error:
        _log.warning("cannot read the recent losses of data in %s: %s", path, error)
        return {}
