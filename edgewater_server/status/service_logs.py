"""Read the logs of a stack's services, merged in time order.

Each message starts with a timestamp, in the format of `edgewater/text/escaping.py`. A line without one continues the
previous message.

Limits: merging holds one line per log in memory. `read_last_lines` reads only the last TAIL_BYTES of each log.
"""

import contextlib
import heapq
import os
import re
from collections import deque
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

TAIL_BYTES = 256 * 1024
LINE_BYTES_MAX = 64 * 1024
_TIME = re.compile(r"(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d),\d{3} ")
_TIME_CHARACTERS = 23


class ServiceLogLine(NamedTuple):
    """A log line of the service `part`. `time` is a sortable string; a continuation line has that of its message.

    `begins` is true for the first line of a message.
    """

    time: str
    part: str
    text: str
    begins: bool


def format_log_line(text: str) -> str:
    """Format a message of `edgewater up` like a service's log line, with the current time."""
    now = datetime.now()  # noqa: DTZ005 - service logs use local time
    return f"{now:%Y-%m-%d %H:%M:%S},{now.microsecond // 1000:03} {text}\n".replace("\n", "\n    ").rstrip(" ")


def list_logged_services(run_dir: Path) -> list[str]:
    """Return the names of the services that have a log."""
    return sorted(path.stem for path in run_dir.glob("*.log"))


def _read_lines(path: Path, service: str, first_byte: int = 0, time: str = "") -> Iterator[ServiceLogLine]:
    with contextlib.suppress(FileNotFoundError), path.open("rb") as log:
        log.seek(first_byte)
        if first_byte:
            log.readline(LINE_BYTES_MAX)
        while raw := log.readline(LINE_BYTES_MAX):
            line = _parse_line(raw, service, time)
            time = line.time
            yield line


def _parse_line(raw: bytes, service: str, previous_time: str) -> ServiceLogLine:
    text = raw.decode("utf-8", "replace").rstrip("\r\n")
    begins = _TIME.match(text) is not None
    return ServiceLogLine(text[:_TIME_CHARACTERS] if begins else previous_time, service, text, begins)


def _merge_by_time(logs: list[Iterator[ServiceLogLine]]) -> Iterator[ServiceLogLine]:
    return heapq.merge(*logs, key=lambda line: line.time)


def read_lines_since(run_dir: Path, services: list[str], time: str) -> Iterator[ServiceLogLine]:
    """Yield all lines at or after `time`, including those in rotated logs."""

    def read_service(service: str) -> Iterator[ServiceLogLine]:
        for path in (run_dir / f"{service}.log.old", run_dir / f"{service}.log"):
            yield from (line for line in _read_lines(path, service) if line.time >= time)

    return _merge_by_time([read_service(service) for service in services])


def read_last_lines(run_dir: Path, services: list[str], count: int) -> list[ServiceLogLine]:
    """Return the last `count` lines of the merged logs, searching only the tail of each log."""
    logs = []
    for service in services:
        path = run_dir / f"{service}.log"
        size = path.stat().st_size if path.exists() else 0
        logs.append(_read_lines(path, service, max(0, size - TAIL_BYTES)))
    return list(deque(_merge_by_time(logs), maxlen=count))


class ServiceLogFollower:
    """Follows the service logs from their current ends, like `tail -f`."""

    def __init__(self, run_dir: Path, services: list[str]) -> None:
        """Follow the logs of `services`. An empty list means all logs, including those created later."""
        self._run_dir = run_dir
        self._services = services
        self._positions: dict[str, int] = {}
        self._times: dict[str, str] = {}
        for service in self._services or list_logged_services(run_dir):
            with contextlib.suppress(FileNotFoundError):
                self._positions[service] = (run_dir / f"{service}.log").stat().st_size

    def poll(self) -> Iterator[ServiceLogLine]:
        """Yield the complete lines that were written since the last call."""
        return _merge_by_time(
            [self._read_new_lines(service) for service in self._services or list_logged_services(self._run_dir)]
        )

    def _read_new_lines(self, service: str) -> Iterator[ServiceLogLine]:
        with contextlib.suppress(FileNotFoundError), (self._run_dir / f"{service}.log").open("rb") as log:
            position = self._positions.get(service, 0)
            if position > os.fstat(log.fileno()).st_size:
                position = 0  # The log was rotated.
            log.seek(position)
            while (raw := log.readline(LINE_BYTES_MAX)).endswith(b"\n") or len(raw) == LINE_BYTES_MAX:
                self._positions[service] = log.tell()
                line = _parse_line(raw, service, self._times.get(service, ""))
                self._times[service] = line.time
                yield line
