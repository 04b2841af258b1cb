"""Keep the entries for the message log in order, from when they are queued until they are durable. No I/O."""

from collections import deque
from collections.abc import Collection
from typing import NamedTuple

from edgewater.protocol.sharding import shard_of

from .mapped_batch import MappedBatch, PendingMessage

APPENDS_IN_FLIGHT_MAX = 500


class EncodedRecord(NamedTuple):
    """An encoded dead letter (`device` is "") or close record. `taken` is the message that waits for it, if any."""

    device: str
    topic: str
    value: bytes
    taken: PendingMessage | None
    first_arrival_us: int = 0
    subjects: tuple[str, ...] = ()
    """The devices whose data a dead letter has, as far as they are known."""

    @property
    def bytes(self) -> int:
        return len(self.value)


LogEntry = MappedBatch | EncodedRecord


class AppendOutcome(NamedTuple):
    """The log's answer to one attempt to append the entry with this `number`."""

    attempt: int
    number: int
    partition: int
    offset: int
    error: Exception | None


class AppendQueue:
    """The entries that are not done yet, numbered in the order in which they were added."""

    def __init__(self) -> None:
        self.bytes = 0
        self.entries: dict[int, LogEntry] = {}
        self._unsent: deque[int] = deque()
        self._in_flight: dict[int, int] = {}
        """Maps the number of each entry in flight to the id of its current attempt."""
        self.last_number = 0
        self._last_attempt = 0

    def __len__(self) -> int:
        return len(self.entries)

    def __getitem__(self, number: int) -> LogEntry:
        return self.entries[number]

    def is_done_through(self, number: int) -> bool:
        """Return True if the entry with this number and all earlier ones are done."""
        return not self.entries or next(iter(self.entries)) > number

    def list_batches(self) -> list[MappedBatch]:
        return [entry for entry in self.entries.values() if isinstance(entry, MappedBatch)]

    def find_in_shards(self, shards: Collection[int]) -> set[int]:
        """Return the numbers of the entries whose devices belong to these shards."""
        return {number for number, entry in self.entries.items() if entry.device and shard_of(entry.device) in shards}

    def add(self, entry: LogEntry) -> None:
        self.last_number += 1
        self.entries[self.last_number] = entry
        self._unsent.append(self.last_number)
        self.bytes += entry.bytes

    def take_unsent(self) -> int | None:
        """Return the number of the next entry to send, or None if there is none or too many are in flight."""
        if self._unsent and len(self._in_flight) < APPENDS_IN_FLIGHT_MAX:
            return self._unsent.popleft()
        return None

    def start_attempt(self, number: int) -> int:
        """Count the entry as in flight, and return the id of this attempt."""
        self._last_attempt += 1
        self._in_flight[number] = self._last_attempt
        return self._last_attempt

    def is_awaited(self, outcome: AppendOutcome) -> bool:
        return self._in_flight.get(outcome.number) == outcome.attempt

    def remove(self, number: int) -> None:
        """Forget an entry in flight, because it is durable."""
        del self._in_flight[number]
        self.bytes -= self.entries.pop(number).bytes

    def discard(self, numbers: Collection[int]) -> list[LogEntry]:
        """Forget these entries, whether or not they are in flight, and return them."""
        self._unsent = deque(number for number in self._unsent if number not in numbers)
        entries = []
        for number in numbers:
            self._in_flight.pop(number, None)
            entries.append(self.entries.pop(number))
            self.bytes -= entries[-1].bytes
        return entries

    def requeue(self, numbers: Collection[int]) -> None:
        """Abandon any attempts for these entries, and queue them again in the original order of all entries."""
        for number in numbers:
            self._in_flight.pop(number, None)
        if numbers:
            self._unsent = deque(sorted({*self._unsent, *numbers}))

    def requeue_all(self) -> None:
        self._in_flight.clear()
        self._unsent = deque(self.entries)
