"""The logs of a stack's parts as one, in the order of time.

Each line begins with its time, as `edgewater/text/escaping.py` writes it; one that does not belongs to the one
before it.
**Bounds**: one line of each log in memory; `last` reads the end of each log alone, TAIL_BYTES.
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
    """A line, its part, and its time as text that sorts; a further line of a message has the time of the first."""

    time: str
    part: str
    text: str
    begins: bool


def log_line(text: str) -> str:
    """`text` of `edgewater up` itself, as a part would log it now."""
    now = datetime.now()  # noqa: DTZ005 - the logs have this machine's time
    return f"{now:%Y-%m-%d %H:%M:%S},{now.microsecond // 1000:03} {text}\n".replace("\n", "\n    ").rstrip(" ")


def parts_of(run_dir: Path) -> list[str]:
    """The parts that have a log."""
    return sorted(path.stem for path in run_dir.glob("*.log"))


def _read(path: Path, part: str, first_byte: int = 0, time: str = "") -> Iterator[Line]:
    with contextlib.suppress(FileNotFoundError), path.open("rb") as log:
        log.seek(first_byte)
        if first_byte:
            log.readline(LINE_BYTES_MAX)
        while raw := log.readline(LINE_BYTES_MAX):
            line = _line(raw, part, time)
            time = line.time
            yield line


def _line(raw: bytes, part: str, before: str) -> Line:
    text = raw.decode("utf-8", "replace").rstrip("\r\n")
    begins = _TIME.match(text) is not None
    return Line(text[:_TIME_CHARACTERS] if begins else before, part, text, begins)


def _merged(logs: list[Iterator[Line]]) -> Iterator[Line]:
    return heapq.merge(*logs, key=lambda line: line.time)


def since(run_dir: Path, parts: list[str], time: str) -> Iterator[Line]:
    """All lines from `time` on, the older logs that a part keeps too."""

    def of(part: str) -> Iterator[Line]:
        for path in (run_dir / f"{part}.log.old", run_dir / f"{part}.log"):
            yield from (line for line in _read(path, part) if line.time >= time)

    return _merged([of(part) for part in parts])


def last(run_dir: Path, parts: list[str], count: int) -> list[Line]:
    """The last `count` lines of all parts together, as far as they are in the end of each log."""
    logs = []
    for part in parts:
        path = run_dir / f"{part}.log"
        size = path.stat().st_size if path.exists() else 0
        logs.append(_read(path, part, max(0, size - TAIL_BYTES)))
    return list(deque(_merged(logs), maxlen=count))


class Follower:
    """What is written from now on."""

    def __init__(self, run_dir: Path, parts: list[str]) -> None:
        """`parts`: only these; none: all, those that come later too."""
        self._run_dir = run_dir
        self._parts = parts
        self._at: dict[str, int] = {}
        self._times: dict[str, str] = {}
        for part in self._parts or parts_of(run_dir):
            with contextlib.suppress(FileNotFoundError):
                self._at[part] = (run_dir / f"{part}.log").stat().st_size

    def new(self) -> Iterator[Line]:
        """The whole lines that came since the last call."""
        return _merged([self._new(part) for part in self._parts or parts_of(self._run_dir)])

    def _new(self, part: str) -> Iterator[Line]:
        with contextlib.suppress(FileNotFoundError), (self._run_dir / f"{part}.log").open("rb") as log:
            at = self._at.get(part, 0)
            if at > os.fstat(log.fileno()).st_size:
                at = 0  # it had grown too long, and begins anew
            log.seek(at)
            while (raw := log.readline(LINE_BYTES_MAX)).endswith(b"\n") or len(raw) == LINE_BYTES_MAX:
                self._at[part] = log.tell()
                line = _line(raw, part, self._times.get(part, ""))
                self._times[part] = line.time
                yield line
