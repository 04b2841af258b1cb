"""Read the logs of a stack's services, merged in time order.

Each message starts with a timestamp, in the format of `edgewater/text/escaping.py`. A line without one continues the
previous message.

Limits: merging holds one line per log in memory. `read_last_lines` reads only the last TAIL_BYTES of each log.
"""

from __future__ import annotations

import contextlib
import heapq
import os
import re
from collections import deque
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

__all__ = ["Follower", "Line", "last", "log_line", "parts_of", "since"]

TAIL_BYTES = 256 * 1024
LINE_BYTES_MAX = 64 * 1024
_TIME = re.compile(r"(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d),\d{3} ")
_TIME_CHARACTERS = 23


class Line(NamedTuple):
    """A log line of the service `part`. `time` is a sortable string; a continuation line has that of its message.

    `begins` is true for the first line of a message.
    """

    time: str
    part: str
    text: str
    begins: bool


def log_line(text: str) -> str:
    """Format a message of `edgewater up` like a service's log line, with the current time."""
    now = datetime.now()  # noqa: DTZ005 - service logs use local time
    return f"{now:%Y-%m-%d %H:%M:%S},{now.microsecond // 1000:03} {text}\n".replace("\n", "\n    ").rstrip(" ")


def parts_of(run_dir: Path) -> list[str]:
    """Return the names of the services that have a log."""
    return sorted(path.stem for path in run_dir.glob("*.log"))


def _read(path: Path, service: str, first_byte: int = 0, time: str = "") -> Iterator[Line]:
    with contextlib.suppress(FileNotFoundError), path.open("rb") as log:
        log.seek(first_byte)
        if first_byte:
            log.readline(LINE_BYTES_MAX)
        while raw := log.readline(LINE_BYTES_MAX):
            line = _line(raw, service, time)
            time = line.time
            yield line


def _line(raw: bytes, service: str, previous_time: str) -> Line:
    text = raw.decode("utf-8", "replace").rstrip("\r\n")
    begins = _TIME.match(text) is not None
    return Line(text[:_TIME_CHARACTERS] if begins else previous_time, service, text, begins)


def _merged(logs: list[Iterator[Line]]) -> Iterator[Line]:
    return heapq.merge(*logs, key=lambda line: line.time)


def since(run_dir: Path, services: list[str], time: str) -> Iterator[Line]:
    """Yield all lines at or after `time`, including those in rotated logs."""

    def read_service(service: str) -> Iterator[Line]:
        for path in (run_dir / f"{service}.log.old", run_dir / f"{service}.log"):
            yield from (line for line in _read(path, service) if line.time >= time)

    return _merged([read_service(service) for service in services])


def last(run_dir: Path, services: list[str], count: int) -> list[Line]:
    """Return the last `count` lines of the merged logs, searching only the tail of each log."""
    logs = []
    for service in services:
        path = run_dir / f"{service}.log"
        size = path.stat().st_size if path.exists() else 0
        logs.append(_read(path, service, max(0, size - TAIL_BYTES)))
    return list(deque(_merged(logs), maxlen=count))


class Follower:
    """Follows the service logs from their current ends, like `tail -f`."""

    def __init__(self, run_dir: Path, services: list[str]) -> None:
        """Follow the logs of `services`. An empty list means all logs, including those created later."""
        self._run_dir = run_dir
        self._parts = services
        self._at: dict[str, int] = {}
        self._times: dict[str, str] = {}
        for service in self._parts or parts_of(run_dir):
            with contextlib.suppress(FileNotFoundError):
                self._at[service] = (run_dir / f"{service}.log").stat().st_size

    def new(self) -> Iterator[Line]:
        """Yield the complete lines that were written since the last call."""
        return _merged([self._new(service) for service in self._parts or parts_of(self._run_dir)])

    def _new(self, service: str) -> Iterator[Line]:
        with contextlib.suppress(FileNotFoundError), (self._run_dir / f"{service}.log").open("rb") as log:
            position = self._at.get(service, 0)
            if position > os.fstat(log.fileno()).st_size:
                position = 0  # The log was rotated.
            log.seek(position)
            while (raw := log.readline(LINE_BYTES_MAX)).endswith(b"\n") or len(raw) == LINE_BYTES_MAX:
                self._at[service] = log.tell()
                line = _line(raw, service, self._times.get(service, ""))
                self._times[service] = line.time
                yield line
