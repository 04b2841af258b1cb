"""Order the parts by their expected time, and divide them among machines.

The times in suite_times.json need only be roughly right. `python -m tools.run_suites --save-times` updates them.
"""

import json
from collections.abc import Iterable, Mapping
from pathlib import Path

from tools.suite_parts import Part

_TIMES_FILE = Path(__file__).with_name("suite_times.json")
_UNKNOWN_S = 300
"""A part without a time starts early, in case it is long."""


def load_times() -> dict[str, int]:
    """Return the expected seconds of each part, by name."""
    return dict(json.loads(_TIMES_FILE.read_text("utf-8")))


def save_times(measured_s: Mapping[str, float | None]) -> None:
    """Store the times of all parts. One whose time is None keeps the time that it has."""
    times_s = {name: seconds for name, seconds in load_times().items() if name in measured_s}
    times_s |= {name: max(1, round(seconds)) for name, seconds in measured_s.items() if seconds is not None}
    _TIMES_FILE.write_text(json.dumps(times_s, indent=2, sort_keys=True) + "\n", "utf-8")


def sort_longest_first(parts: Iterable[Part], times_s: Mapping[str, int]) -> list[Part]:
    """Return the parts in an order with which a run does not end with one long part."""
    return sorted(parts, key=lambda part: -times_s.get(part.name, _UNKNOWN_S))


def divide_parts(parts: Iterable[Part], times_s: Mapping[str, int], count: int) -> list[list[Part]]:
    """Return `count` shards that take about equally long, each with its longest part first."""
    shards: list[list[Part]] = [[] for _ in range(count)]
    totals_s = [0] * count
    for part in sort_longest_first(parts, times_s):
        shortest = totals_s.index(min(totals_s))
        shards[shortest].append(part)
        totals_s[shortest] += times_s.get(part.name, _UNKNOWN_S)
    return shards
