"""Hold back an acknowledged append until no marker of a shard move can precede it. No I/O.

There are two proofs (see `shard_placement.py`). Either its offset directly follows a verified one, or a poll of the
shard tables that started after the acknowledgement shows that its shard has not moved.
"""

from collections import deque
from collections.abc import Container

from .append_queue import AppendOutcome


class AppendVerifier:
    """The successful appends of one connection that wait for a proof, in the order of their acknowledgements."""

    def __init__(self) -> None:
        self._before_poll: deque[AppendOutcome] = deque()
        """The appends that were acknowledged before the current poll started."""
        self._since_poll: list[AppendOutcome] = []
        self._verified_ends: dict[int, int] = {}
        """For each partition, the offset below which no marker can have fenced this writer's records."""

    @property
    def is_waiting(self) -> bool:
        return bool(self._before_poll or self._since_poll)

    def follows_verified(self, outcome: AppendOutcome) -> bool:
        """Return True if the append needs no poll, and completing it would overtake no other."""
        return not self.is_waiting and outcome.offset == self._verified_ends.get(outcome.partition)

    def await_poll(self, outcome: AppendOutcome) -> None:
        self._since_poll.append(outcome)

    def note_poll_started(self) -> None:
        self._before_poll.extend(self._since_poll)
        self._since_poll.clear()

    def discard(self, numbers: Container[int]) -> None:
        """Forget the appends of these entries, because their shards have moved."""
        self._before_poll = deque(outcome for outcome in self._before_poll if outcome.number not in numbers)
        self._since_poll = [outcome for outcome in self._since_poll if outcome.number not in numbers]

    def take_polled(self) -> AppendOutcome | None:
        """Return the next append that the finished poll has verified, if there is one."""
        return self._before_poll.popleft() if self._before_poll else None

    def note_durable(self, partition: int, offset: int) -> None:
        self._verified_ends[partition] = max(self._verified_ends.get(partition, 0), offset + 1)
