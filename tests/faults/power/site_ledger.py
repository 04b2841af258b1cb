"""What a site's sources have sent, and what its tables and alarms must therefore hold. It does not import the product.

Each source sends 1, 2, 3 and so on, and never repeats a number. A *run* is the part of them that a sensor sent on one
connection, or that a function returned in one process. A power cut ends every run.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from enum import Enum, auto

BLOCK_SIZE = 5
"""The job's stored table counts the rows in each block of this many numbers."""


class MayLose(Enum):
    """Which of a source's acknowledged numbers a power cut may lose, unless a query has already shown them."""

    NOTHING = auto()
    END_OF_RUN = auto()
    ANYTHING = auto()


@dataclass
class Ledger:
    """The record of one source. `runs` has the acknowledged numbers, and `seen` those that a query has shown."""

    may_lose: MayLose
    last_sent: int = 0
    runs: list[list[int]] = field(default_factory=list)
    seen: set[int] = field(default_factory=set)

    def list_acknowledged(self) -> list[int]:
        return [number for run in self.runs for number in run]

    def find_violations(self, rows: list[int]) -> dict[str, list[int]]:
        """Judge the numbers in the lake, which must include one of the current run. Later ones may be on their way."""
        stored = set(rows)
        violations = {
            "doubled": {number for number, count in Counter(rows).items() if count > 1},
            "never sent": {number for number in stored if not 1 <= number <= self.last_sent},
            "lost after a query had shown them": self.seen - stored,
            "lost after their acknowledgement": self._find_required(stored) - stored,
        }
        return {kind: sorted(numbers) for kind, numbers in violations.items() if numbers}

    def _find_required(self, stored: set[int]) -> set[int]:
        if self.may_lose is MayLose.ANYTHING:
            return set()

        runs = [self.list_acknowledged()] if self.may_lose is MayLose.NOTHING else self.runs
        required: set[int] = set()
        for run in runs:
            newest = max(stored.intersection(run), default=0)
            required.update(number for number in run if number <= newest)
        return required


def count_full_blocks(numbers: set[int]) -> Counter[int]:
    """Return the number of rows in each block but the newest, which is still growing."""
    counts = Counter(number // BLOCK_SIZE for number in numbers)
    del counts[max(counts)]
    return counts


def is_hot(number: int) -> bool:
    """Return True if the oven's message with this number is above the alarm's limit."""
    return number % 40 < 20


def replay_alarms(numbers: set[int]) -> set[tuple[str, int]]:
    """Return the events that these messages of the oven cause, each with the number that raised its alarm."""
    events = set()
    raised_by = None
    for number in sorted(numbers):
        if is_hot(number) and raised_by is None:
            raised_by = number
            events.add(("raised", raised_by))
        elif not is_hot(number) and raised_by is not None:
            events.add(("ended", raised_by))
            raised_by = None
    return events


def group_message_ids(messages: list[dict[str, str]]) -> dict[tuple[str, int], set[str]]:
    """Return the ids with which a receiver got each event. A repeat is allowed only with the same id."""
    ids = defaultdict(set)
    for message in messages:
        ids[message["event"], int(float(message["value"]))].add(message["id"])
    return ids
