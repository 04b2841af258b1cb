"""A device function with predictable rows: row n has the value n or n / 7, in two alternating series.

It returns KNOWN_ROWS rows per call, ten times a second, and records what it produced in a file (see
tests/support/faults/chaos_runs.py).
"""

import importlib
import os

from edgewater import every
from tests.support.faults.chaos_runs import WAVE, Run

# Function processes ignore PYTHONPATH, which is how the agent gets its movable clock, so import it here.
importlib.import_module("tests.support.faults.chaos_clock.sitecustomize")

ROWS = int(os.environ.get("KNOWN_ROWS", "20"))
_run = Run()


@every(0.1)
def known_readings() -> list[tuple[str, float]]:
    """Return ROWS readings in two series."""
    return [
        (_run.name("counter"), float(number)) if number % 2 else (_run.name(WAVE), number / 7)
        for number in _run.take(ROWS)
    ]
