"""Let a test function number its own rows, to detect rows that never reached the spool.

The ledger cannot detect these, because the spool writes the ledger in the same transaction as the rows. Each run of a
function in `tests/faults` therefore numbers its rows from 0 and writes the count to its own file before returning them.
In the lake, a run's numbers must have no gaps. Only the last rows may be missing, because they may have been in flight
when the agent was killed. The spools have enough space, so no row is rejected.

In the function, `Run().take(5)` returns the next row numbers, and `Run.name("counter")` returns a series name that
identifies the run. The checker calls `RunWatch.holes` and `RunWatch.lost_ends`.
"""

import itertools
import os
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

RUNS_VARIABLE = "KNOWN_RUNS"
"""The folder for the files of one device's runs."""
CALLS_IN_FLIGHT_MAX = 36
"""The nine batches that docs/reference/guarantees.md allows, of at most four calls each."""
WAVE = "wave"
"""Row n of this series has the value n / 7, which uses all bits of a float. In other series it has the value n."""


class Run:
    """Numbers the rows of one run of a function, and records the count in a file."""

    def __init__(self) -> None:
        self._file = -1
        self._number = 0
        self._row_count = 0

    def _begin(self) -> None:
        # This waits for the first row, because a function file is also loaded without being run.
        directory = Path(os.environ[RUNS_VARIABLE])
        directory.mkdir(parents=True, exist_ok=True)
        for self._number in itertools.count():
            try:
                self._file = os.open(directory / str(self._number), os.O_CREAT | os.O_EXCL | os.O_WRONLY)
            except FileExistsError:
                continue
            return

    def take(self, rows: int) -> range:
        """Reserve and return the numbers of the next `rows` rows."""
        if self._file < 0:
            self._begin()
        numbers = range(self._row_count, self._row_count + rows)
        self._row_count = numbers.stop
        os.pwrite(self._file, f"{self._row_count:12} {rows:6}".encode(), 0)
        return numbers

    def name(self, series: str) -> str:
        """Return the name of `series` in this run. Call `take` first."""
        return f"{series}-{self._number}"


class RunWatch:
    """Compares the lake's rows with the runs that produced them, either all at once or incrementally."""

    def __init__(self) -> None:
        self._landed: dict[tuple[str, int], int] = {}

    def holes(self, rows: Iterable[tuple[str, str, float]]) -> list[str]:
        """Add rows of (device, name, value), and return a message for each run with missing or duplicate rows."""
        numbers_by_run = defaultdict(list)
        for device, name, value in rows:
            series, _, run = name.rpartition("-")
            numbers_by_run[device, int(run)].append(round(value * 7) if series == WAVE else int(value))
        problems = []
        for key, numbers in numbers_by_run.items():
            first = self._landed.get(key, 0)
            expected = range(first, first + len(numbers))
            if missing := set(expected).difference(numbers):
                problems.append(
                    f"run {key[1]} of {key[0]} has no row {min(missing)}, though it has {max(numbers)}: accepted, and "
                    "never in the spool"
                )
            self._landed[key] = expected.stop
        return problems

    def lost_ends(self, directory: Path) -> list[str]:
        """Return a message for each run that lost more rows at its end than can be in flight when an agent exits.

        `directory` has one folder per device.
        """
        problems = []
        for file in sorted(directory.glob("*/*")):
            # The file is empty if the process was killed before its first rows.
            produced, rows_per_call = map(int, file.read_text("ascii").split() or (0, 0))
            landed = self._landed.get((file.parent.name, int(file.name)), 0)
            if not produced - CALLS_IN_FLIGHT_MAX * rows_per_call <= landed <= produced:
                problems.append(f"run {file.name} of {file.parent.name} made {produced} rows, {landed} have landed")
        return problems
