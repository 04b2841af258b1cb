"""A device function that produces about 25 kB per call, ten times a second, using long names that compress badly.

It records what it produced in the same way as `known_rows.py`.
"""

import random

from edgewater import every
from tests.support.faults.chaos_runs import Run

NAMES = 10
CHARACTERS = 2500
_generator = random.Random(1)
_NAMES = ["".join(_generator.choices("abcdefghijklmnopqrstuvwxyz0123456789", k=CHARACTERS)) for _ in range(NAMES)]
_run = Run()


@every(0.1)
def loud() -> list[tuple[str, float]]:
    """Return one reading under each name."""
    return [(_run.name(name), float(number)) for name, number in zip(_NAMES, _run.take(NAMES), strict=True)]
