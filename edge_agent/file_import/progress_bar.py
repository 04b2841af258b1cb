"""Show the progress of an import or replay, and report unreadable rows.

A terminal gets a progress bar, redrawn at most every BAR_INTERVAL_S. Other outputs get a line every LINE_INTERVAL_S.
Only the first UNREADABLE_ROWS_PRINTED unreadable rows are printed, but all are counted.
"""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Callable
from typing import TextIO

from edgewater.system.clock import Clock
from edgewater.text.escaping import escape_text
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration

BAR_INTERVAL_S = 0.1
LINE_INTERVAL_S = 3.0
UNREADABLE_ROWS_PRINTED = 20
_BAR_CHARACTERS = 24


class ProgressBar:
    """The progress display for one file. The caller updates `rows` and `end`, the position reached in the file."""

    def __init__(self, name: str, size: int, clock: Clock, stream: TextIO | None = None, began: int = 0) -> None:
        """`size` is the file's length and `began` is the position that an earlier run reached, in the same unit as
        `end`.
        """
        self._name = name
        self._start_position = began
        self.size = size
        self._clock = clock
        self._stream = sys.stderr if stream is None else stream
        self._draws_bar = self._stream.isatty() and os.environ.get("TERM", "") not in ("", "dumb")
        self._started_s = clock.monotonic_s()
        self._shown_at_s = self._started_s if not self._draws_bar else -BAR_INTERVAL_S
        self._drawn = False
        self.rows = 0
        self.end = 0
        self.unreadable = 0

    @property
    def seconds(self) -> float:
        """The time since the run started."""
        return self._clock.monotonic_s() - self._started_s

    def print_line(self, text: str) -> None:
        """Print a line. The next update redraws the bar below it."""
        self.clear()
        print(escape_text(text), file=self._stream, flush=True)

    def clear(self) -> None:
        """Erase the bar."""
        if self._drawn:
            self._stream.write("\r\x1b[K")
            self._stream.flush()
            self._drawn = False

    def report_unreadable_row(self, location: str, reason: str) -> None:
        self.unreadable += 1
        if self.unreadable <= UNREADABLE_ROWS_PRINTED:
            self.print_line(f"{location}: {reason}")
        elif self.unreadable == UNREADABLE_ROWS_PRINTED + 1:
            self.print_line("more rows cannot be read; they are counted and go to dead letters like these")

    def tick(self, get_backlog: Callable[[], tuple[int, str]]) -> None:
        """Update the display if it is due. `get_backlog` returns the number of pending batches and any problem."""
        now_s = self._clock.monotonic_s()
        if now_s - self._shown_at_s < (BAR_INTERVAL_S if self._draws_bar else LINE_INTERVAL_S):
            return
        self._shown_at_s = now_s
        text = self._format_line(*get_backlog())
        if self._draws_bar:
            self._stream.write(f"\r{text[: shutil.get_terminal_size().columns - 1]}\x1b[K")
            self._stream.flush()
            self._drawn = True
        else:
            print(escape_text(text), file=self._stream, flush=True)

    def _format_line(self, batches: int, problem: str) -> str:
        share = min(1.0, self.end / max(1, self.size))
        rate = self.rows / max(self.seconds, 0.001)
        parts = [f"{share:4.0%}"] if self.size else []
        if self.size or self.rows:
            parts.append(count_of(self.rows, "row"))
        if parts and not problem:
            parts.append(f"{rate:,.0f} rows/s")
            if self._start_position < self.end < self.size:
                remaining_s = self.seconds * (self.size - self.end) / (self.end - self._start_position)
                parts.append(f"{format_duration(remaining_s)} left")
        if batches:
            parts.append(f"{count_of(batches, 'batch', 'batches')} pending")
        if problem:
            parts.append(problem)
        text = escape_text(", ".join(parts))
        if not self._draws_bar:
            return f"{self._name}: {text}"
        if problem or not self.size:
            # Space is limited, and the problem matters more than the bar.
            return text
        filled = round(share * _BAR_CHARACTERS)
        return f"[{'#' * filled}{'.' * (_BAR_CHARACTERS - filled)}] {text}"
