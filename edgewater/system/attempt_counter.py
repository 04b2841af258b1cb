"""Count attempts across restarts, so that the wait before the next one can double."""

from __future__ import annotations

import logging
from pathlib import Path

_DOUBLINGS_MAX = 30

log = logging.getLogger(__name__)


class AttemptCounter:
    """The count in the file `path`. A file that cannot be read or written causes only a warning."""

    def __init__(self, path: Path, *, first_wait_s: float, wait_max_s: float) -> None:
        self._path = path
        self._first_wait_s = first_wait_s
        self._wait_max_s = wait_max_s
        self.count = _read_count(path)

    @property
    def wait_s(self) -> float:
        """The first wait, doubled for each attempt so far."""
        return min(self._first_wait_s * 2.0 ** min(self.count, _DOUBLINGS_MAX), self._wait_max_s)

    def save(self, count: int) -> None:
        self.count = count
        try:
            self._path.write_text(str(count), "ascii")
        except OSError as error:
            log.warning("%s cannot be written: %s", self._path, error.strerror)


def _read_count(path: Path) -> int:
    try:
        return max(0, int(path.read_text("ascii")))
    except FileNotFoundError:
        return 0
    except (OSError, ValueError) as error:
        log.warning("%s cannot be read (%s); ignoring it", path, error)
        return 0
