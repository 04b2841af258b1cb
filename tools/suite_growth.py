"""Compare the CPU time of each file of CI's tests with the stored one, so that a slower CI has a visible cause.

`python -m tools.run_suites --save-times` stores the times in suite_cpu_times.json, once for each release.
"""

import json
import statistics
from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

_CPU_TIMES_FILE = Path(__file__).with_name("suite_cpu_times.json")
_COMPARABLE_S = 2.0
"""The times of shorter files vary too much to show the speed of a machine."""
_FILES_SHOWN = 5


class Timing(NamedTuple):
    """The times of one test, as `pytest --timings` records them."""

    test: str
    wall_s: float
    cpu_s: float


def read_timings(path: Path) -> list[Timing]:
    """Return the timings in a file. A part that has not run, or is no test, has none."""
    if not path.exists():
        return []

    rows = [line.rsplit("\t", 3) for line in path.read_text("utf-8").splitlines()]
    return [Timing(test, float(wall_s), float(cpu_s)) for test, _, wall_s, cpu_s in rows]


def sum_by_file(timings: Iterable[Timing]) -> dict[str, float]:
    """Return the CPU seconds of each test file."""
    totals_s: dict[str, float] = defaultdict(float)
    for timing in timings:
        totals_s[timing.test.partition("::")[0]] += timing.cpu_s
    return totals_s


def load_cpu_times() -> dict[str, float]:
    """Return the stored CPU seconds of each test file."""
    return dict(json.loads(_CPU_TIMES_FILE.read_text("utf-8")))


def save_cpu_times(times_s: Mapping[str, float]) -> None:
    """Replace the stored CPU seconds."""
    rounded_s = {file: round(seconds, 1) for file, seconds in times_s.items()}
    _CPU_TIMES_FILE.write_text(json.dumps(rounded_s, indent=2, sort_keys=True) + "\n", "utf-8")


def print_growth(stored_s: Mapping[str, float], measured_s: Mapping[str, float]) -> None:
    """Print by how much the measured files have grown, together and at most.

    Machines differ in speed, so the median ratio of the files counts as no growth.
    """
    ratios = [
        seconds / stored_s[file] for file, seconds in measured_s.items() if stored_s.get(file, 0) >= _COMPARABLE_S
    ]
    if not ratios:
        return

    machine_factor = statistics.median(ratios)
    growth_s = {file: seconds - machine_factor * stored_s.get(file, 0) for file, seconds in measured_s.items()}
    total_s = sum(measured_s.values())
    print(
        f"\nThe tests took {total_s:.0f} s of CPU time, and a typical file {machine_factor:.2f} times its stored time."
    )
    print(f"Beyond that factor, they have grown by {sum(growth_s.values()):+.0f} s. These files have grown most:")
    for file in sorted(growth_s, key=lambda file: -growth_s[file])[:_FILES_SHOWN]:
        print(f"{growth_s[file]:+7.0f} s  {file}")
