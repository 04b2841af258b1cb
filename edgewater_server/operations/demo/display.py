"""Show the demo's live counts of rows between the spool and the lake, and their end-to-end latency.

On a terminal, the lines are redrawn in place. Otherwise a line is printed every few seconds. NO_COLOR and TERM=dumb are
respected.
"""

import os
import sys
import time
from dataclasses import dataclass
from typing import TextIO

_PLAIN_INTERVAL_S = 5.0


@dataclass(frozen=True, slots=True)
class DemoProgress:
    """The number of rows at each stage, and the age of rows when they become visible in the lake."""

    accepted: int
    sent: int
    durable: int
    landed: int
    freshness_p50_s: float | None
    freshness_p99_s: float | None
    note: str = ""


def _format_seconds(value: float | None) -> str:
    return "-" if value is None else f"{value:.2f} s"


class DemoDisplay:
    """Draws the demo's progress and leaves the cursor below it."""

    def __init__(self, out: TextIO | None = None) -> None:
        self._out = out or sys.stdout
        self._live = self._out.isatty() and os.environ.get("TERM", "dumb") != "dumb"
        self._colour = self._live and "NO_COLOR" not in os.environ
        self._drawn_lines = 0
        self._next_plain_line_at = 0.0
        self._started_at = time.monotonic()

    def _format_bar(self, rows: int, total: int, width: int = 32) -> str:
        filled = round(width * min(1.0, rows / total)) if total else 0
        bar = "█" * filled + "·" * (width - filled)
        return f"\x1b[32m{bar}\x1b[0m" if self._colour else bar

    def show(self, progress: DemoProgress, *, final: bool = False) -> None:
        """Draw the numbers. Without a terminal, print at most one line per interval unless `final` is true."""
        elapsed_s = time.monotonic() - self._started_at
        if not self._live:
            if final or time.monotonic() >= self._next_plain_line_at:
                self._next_plain_line_at = time.monotonic() + _PLAIN_INTERVAL_S
                print(
                    f"{elapsed_s:5.1f} s  accepted {progress.accepted}  sent {progress.sent}  durable "
                    f"{progress.durable}  landed {progress.landed}  freshness p50 "
                    f"{_format_seconds(progress.freshness_p50_s)} "
                    f"p99 {_format_seconds(progress.freshness_p99_s)}  {progress.note}".rstrip(),
                    file=self._out,
                    flush=True,
                )
            return
        lines = [f"  {elapsed_s:5.1f} s  {progress.note}"]
        for label, rows in (
            ("accepted by the spool", progress.accepted),
            ("sent over MQTT", progress.sent),
            ("durable in the log", progress.durable),
            ("landed in the lake", progress.landed),
        ):
            lines.append(f"  {label:<22} {rows:>9,}  {self._format_bar(rows, progress.accepted)}")
        lines.append(
            f"  {'freshness':<22} p50 {_format_seconds(progress.freshness_p50_s)}, "
            f"p99 {_format_seconds(progress.freshness_p99_s)}"
            "  (from measurement to query result)"
        )
        if self._drawn_lines:
            self._out.write(f"\x1b[{self._drawn_lines}A")
        self._out.write("".join(f"\x1b[2K{line}\n" for line in lines))
        self._out.flush()
        self._drawn_lines = len(lines)
